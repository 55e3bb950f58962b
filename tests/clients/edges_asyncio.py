"""What the table can't show of asyncio. The test sets the same variables as for `edges.py`."""

import asyncio
import contextlib
import faulthandler
import gc
import importlib
import os
import pickle
import unittest
from concurrent.futures import ThreadPoolExecutor

import tercet
from edges import CLUSTER, first, publish, read, silent_node


class Asyncio(unittest.TestCase):
    def test_awaited_events_keep_their_order(self) -> None:
        # Together they exceed the publisher's window of 8 MiB.
        bodies = [f"{number}".encode() * (100_000 if number % 3 else 1) for number in range(120)]

        async def main() -> list[tercet.Ack]:
            with CLUSTER.publisher() as publisher:
                return await asyncio.gather(*(publisher.publish_async("awaited", body) for body in bodies))

        offsets = [ack.offset for ack in asyncio.run(main())]
        events = list(CLUSTER.subscribe("awaited", until_end=True))
        self.assertEqual(offsets, [event.offset for event in events])
        self.assertTrue([event.body for event in events] == bodies)

    def test_tasks_and_threads_get_their_own_replies(self) -> None:
        bodies = [f"{number} ".encode() for number in range(300)]
        with tercet.Cluster(os.environ["LEDGER"]).caller("ledger") as caller:

            async def main() -> list[tercet.Reply]:
                with self.assertRaisesRegex(tercet.Rejected, "not a transfer"):
                    await caller.call_async("transfers", "nonsense")
                return await asyncio.gather(*(caller.call_async("twice", body) for body in bodies))

            replies = asyncio.run(main())
            self.assertEqual([reply.sequence for reply in replies], list(range(2, 302)))
            with ThreadPoolExecutor(8) as threads:
                replies += threads.map(lambda body: caller.call("twice", body), bodies)
        self.assertEqual([reply.body for reply in replies], [body * 2 for body in bodies * 2])
        self.assertEqual(pickle.loads(pickle.dumps(replies[0])), replies[0])

    def test_close_reports_a_call_that_is_not_stored(self) -> None:
        with self.assertRaises(tercet.IdReused), tercet.Cluster(os.environ["LEDGER"]).caller("ledger") as caller:
            caller.call("other", "1", attributes={"tercet.id": "closed"})
            caller.send("other", "2", id=b"closed")

    def test_awaited_calls_of_tables_have_their_results(self) -> None:
        async def main() -> None:
            table = CLUSTER.table("awaited-rows")
            offsets = await asyncio.gather(*(table.put_async(f"{key}", "1") for key in range(300)))
            self.assertEqual(offsets, [row.offset for row in sorted(table.list(), key=lambda row: int(row.key))])
            with self.assertRaises(tercet.Conflict):
                await table.put_async("7", "2", if_absent=True)
            transaction = tercet.Transaction()
            transaction.require("awaited-rows", "7", await table.get_async("7"))
            transaction.put("awaited-rows", "7", "3")
            committed = await CLUSTER.commit_async(transaction)
            await table.delete_async("7", if_offset=committed.offset)
            self.assertIsNone(await table.get_async("7"))

        asyncio.run(main())

    def test_cancelled_call_leaves_the_loop_running(self) -> None:
        async def main() -> None:
            with CLUSTER.publisher() as publisher:
                with silent_node(), self.assertRaises(TimeoutError):
                    await asyncio.wait_for(publisher.publish_async("awaited-cancelled", "1"), 0.05)
                await publisher.publish_async("awaited-cancelled", "2")

        asyncio.run(main())
        self.assertEqual(read("awaited-cancelled"), [b"1", b"2"])

    def test_refusal_outlasts_its_cancelled_task(self) -> None:
        async def main() -> None:
            with CLUSTER.publisher() as publisher:
                await publisher.publish_async("refused", "1", attributes={"tercet.id": "a"})
                task = asyncio.create_task(publisher.publish_async("refused", "2", id="a"))
                await asyncio.sleep(0)
                # The refusal arrives while the loop is busy.
                publisher.publish("refused", "3")
                task.cancel()
                with self.assertRaises(asyncio.CancelledError):
                    await task
                self.assertRaises(tercet.IdReused, publisher.flush)
                with self.assertRaises(tercet.IdReused):
                    await publisher.publish_async("refused", "4", attributes={"tercet.id": "a"})
                publisher.flush()

        asyncio.run(main())

    def test_new_loop_repeats_the_event_of_a_timeout(self) -> None:
        publish("timed-out", "1", "2")

        async def main() -> None:
            with CLUSTER.consumer("timed-out-worker", "timed-out") as orders:
                with self.assertRaises(TimeoutError):
                    async with asyncio.timeout(None) as timeout:
                        async for _ in orders:
                            timeout.reschedule(0)
                            await asyncio.Event().wait()
                self.assertEqual((await first(orders)).body, b"1")

        asyncio.run(main())

    def test_frozen_node_does_not_block_the_loop(self) -> None:
        """The loop itself thaws the node, so a call that blocks it would fail with its timeout."""
        publish("frozen", "1")

        async def main() -> None:
            consumer = CLUSTER.consumer("frozen-worker", "frozen", state="frozen-state")
            with contextlib.ExitStack() as frozen:

                async def handle(event: tercet.Event, outputs: tercet.Outputs) -> None:
                    frozen.enter_context(silent_node())
                    asyncio.get_running_loop().call_later(0.2, frozen.close)
                    rows = await asyncio.gather(*(outputs.get_async("frozen-state", key) for key in "ab"))
                    self.assertEqual(rows, [None, None])
                    frozen.enter_context(silent_node())
                    asyncio.get_running_loop().call_later(0.2, frozen.close)
                    outputs.send("thawed", "1")
                    consumer.stop()

                await consumer.run_async(handle)
            consumer.close()

        asyncio.run(main())
        self.assertEqual(read("thawed"), [b"1"])

    def test_waiting_reads_let_their_write_pass(self) -> None:
        async def main() -> None:
            table = CLUSTER.table("awaited-later")
            offset = table.put("a", "1") + 1
            reads = [table.get_async("a", offset=offset) for _ in range(60)]
            *rows, _ = await asyncio.gather(*reads, table.put_async("b", "2"))
            self.assertEqual(rows, [table.get("a")] * 60)

        asyncio.run(main())

    def test_awaited_calls_share_their_timeout(self) -> None:
        async def main() -> set[type]:
            cluster = tercet.Cluster(timeout=1)
            table = cluster.table("awaited-outage")
            with cluster.publisher() as publisher:
                with silent_node():
                    # With a timeout for each call, this would take over an hour.
                    events = [publisher.publish_async("outage", "1") for _ in range(5000)]
                    reads = [table.get_async("a") for _ in range(500)]
                    results = await asyncio.gather(*events, *reads, return_exceptions=True)
                # On a busy machine, the node needs longer than this timeout to catch up.
                for _ in range(60):
                    with contextlib.suppress(tercet.NotAcknowledged):
                        publisher.flush()
                        break
            return set(map(type, results))

        self.assertEqual(asyncio.run(main()), {tercet.NotAcknowledged, tercet.Unavailable})

    def test_ended_loop_is_released(self) -> None:
        async def main(publisher: tercet.Publisher) -> None:
            unfinished = asyncio.create_task(publisher.publish_async("released", "1"))
            await asyncio.sleep(0)
            self.assertFalse(unfinished.done())

        with CLUSTER.publisher() as publisher, silent_node():
            asyncio.run(main(publisher))
        gc.collect()
        self.assertEqual(len(importlib.import_module("tercet._asyncio")._calls), 0)

    def test_loop_serves_all_clients(self) -> None:
        async def count(subscriber: tercet.Subscriber) -> int:
            return len([event async for event in subscriber])

        async def main() -> list[int]:
            publisher = CLUSTER.publisher()
            publisher.send_many("asyncio", map(str, range(1000)))
            await asyncio.to_thread(publisher.close)
            subscribers = [CLUSTER.subscribe("asyncio", until_end=True) for _ in range(3)]
            return await asyncio.gather(*map(count, subscribers))

        self.assertEqual(asyncio.run(main()), [1000] * 3)

    def test_handler_can_be_a_coroutine(self) -> None:
        publish("tasks", "1", "2")
        consumer = CLUSTER.consumer("tasks-worker", "tasks")

        async def handle(task: tercet.Event, outputs: tercet.Outputs) -> None:
            await asyncio.sleep(0)
            outputs.send("results", task.body)
            if task.body == b"2":
                consumer.stop()

        asyncio.run(consumer.run_async(handle))
        self.assertEqual(read("results"), [b"1", b"2"])

    def test_cancelled_attempt_does_not_count(self) -> None:
        publish("cancelled", "1")

        async def cancelled(task: tercet.Event, outputs: tercet.Outputs) -> None:
            raise asyncio.CancelledError

        for _ in range(3):
            consumer = CLUSTER.consumer("cancelled-worker", "cancelled", attempts=1)
            with self.assertRaises(asyncio.CancelledError):
                asyncio.run(consumer.run_async(cancelled))
            del consumer
        self.assertEqual(next(CLUSTER.consumer("cancelled-worker", "cancelled")).body, b"1")

    def test_closing_ends_a_waiting_task(self) -> None:
        async def main() -> None:
            consumer = CLUSTER.consumer("closed-worker", "closed")
            waiting = asyncio.create_task(first(consumer))
            while not importlib.import_module("tercet._asyncio")._awaited:
                await asyncio.sleep(0.001)
            consumer.close()
            # It can get the same descriptor.
            other = asyncio.create_task(first(CLUSTER.consumer("other-worker", "closed")))
            with self.assertRaisesRegex(tercet.BadInput, "this consumer is closed"):
                await asyncio.wait_for(waiting, 60)
            publish("closed", "1")
            self.assertEqual((await other).body, b"1")

        asyncio.run(main())


if __name__ == "__main__":
    faulthandler.dump_traceback_later(300, exit=True)
    unittest.main()
