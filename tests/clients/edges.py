"""What the table can't show.

The test sets the servers, the process of their only node, an address without a node, and that of a node with a service.
"""

import ast
import asyncio
import contextlib
import datetime
import faulthandler
import inspect
import multiprocessing
import os
import pathlib
import signal
import subprocess
import sys
import threading
import time
import unittest
from collections.abc import AsyncIterable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import tercet

CLUSTER = tercet.Cluster()
NOBODY = tercet.Cluster(os.environ["NOBODY"])
LEDGER = tercet.Cluster(os.environ["LEDGER"])
NODE = int(os.environ["NODE_PID"])


@contextlib.contextmanager
def silent_node() -> Iterator[None]:
    """No call gets an answer."""
    os.kill(NODE, signal.SIGSTOP)
    # Its threads stop one after the other.
    while not all(") T " in stat.read_text() for stat in pathlib.Path(f"/proc/{NODE}/task").glob("*/stat")):
        time.sleep(0.001)
    try:
        yield
    finally:
        os.kill(NODE, signal.SIGCONT)


def publish(topic: str, *bodies: str) -> None:
    with CLUSTER.publisher() as publisher:
        publisher.send_many(topic, bodies)


def read(topic: str) -> list[bytes]:
    return [event.body for event in CLUSTER.subscribe(topic, until_end=True)]


def ignore(event: tercet.Event, outputs: tercet.Outputs) -> None:
    pass


def press_ctrl_c() -> None:
    os.kill(os.getpid(), signal.SIGINT)


async def first(events: AsyncIterable[tercet.Event]) -> tercet.Event:
    return await anext(aiter(events))


class CtrlC(unittest.TestCase):
    def check(self, *calls: Callable[[], object]) -> None:
        """Ctrl-C ends each of these calls while it waits."""
        for call in calls:
            timer = threading.Timer(0.3, press_ctrl_c)
            with self.subTest(call=call), self.assertRaises(KeyboardInterrupt):
                timer.start()
                try:
                    call()
                finally:
                    # After another result, it would end the tests.
                    timer.cancel()

    def test_opening(self) -> None:
        self.check(
            NOBODY.last_offset,
            NOBODY.publisher,
            NOBODY.subscribe,
            lambda: NOBODY.consumer("nobody"),
        )

    def test_query(self) -> None:
        self.check(lambda: NOBODY.query("ledger", ""), lambda: LEDGER.query("ledger", "", 1_000_000))
        self.assertEqual(LEDGER.query("ledger", "nobody"), b"nobody")

    def test_publisher(self) -> None:
        publisher, closing = CLUSTER.publisher(), CLUSTER.publisher()
        with silent_node():
            publisher.send("interrupted", "1")
            closing.send("interrupted", "")
            self.check(lambda: publisher.publish("interrupted", "2"), publisher.flush, closing.close)
        publisher.close()
        self.assertIn(b"1", read("interrupted"))

    def test_readers(self) -> None:
        subscriber, consumer = CLUSTER.subscribe("none"), CLUSTER.consumer("interrupted/reader", "none")
        calls: list[Callable[[], object]] = [
            subscriber.next,
            subscriber.__next__,
            consumer.begin,
            consumer.__next__,
            lambda: consumer.run(ignore),
            lambda: asyncio.run(first(subscriber)),
            lambda: asyncio.run(first(consumer)),
        ]
        self.check(*calls)
        with silent_node():
            self.check(*calls)

    def test_last_attempt_does_not_count(self) -> None:
        publish("orders", "1")

        def interrupted(order: tercet.Event, outputs: tercet.Outputs) -> None:
            outputs.send("receipts", order.body)
            press_ctrl_c()
            time.sleep(60)

        for _ in range(3):
            consumer = CLUSTER.consumer("last-attempt", "orders", attempts=1)
            with self.assertRaises(KeyboardInterrupt):
                consumer.run(interrupted)
            del consumer
            with self.assertRaises(KeyboardInterrupt), CLUSTER.consumer("last-attempt", "orders", attempts=1) as orders:
                self.assertIsNotNone(orders.begin(30))
                raise KeyboardInterrupt
        self.assertEqual(next(CLUSTER.consumer("last-attempt")).body, b"1")
        self.assertEqual(read("receipts") + read("last-attempt.dead-letter"), [])


class Arguments(unittest.TestCase):
    def test_mistakes_become_errors(self) -> None:
        publisher, subscriber = CLUSTER.publisher(), CLUSTER.subscribe("none")
        closed = CLUSTER.publisher()
        closed.close()
        mistakes: list[tuple[str, Callable[[], object]]] = [
            ("closed", lambda: closed.send("t", "")),
            ("empty", lambda: publisher.send("", "")),
            ("64 attributes", lambda: publisher.send("t", "", attributes=[("a", "")] * 65)),
            ("seconds", lambda: subscriber.next(-1)),
            ("time zone", lambda: CLUSTER.subscribe(start=datetime.datetime(2026, 1, 1))),
            ("begin at 1", lambda: CLUSTER.subscribe(start=-1)),
            ("begin", lambda: CLUSTER.consumer("mistakes").fail("nothing was begun")),
        ]
        for text, call in mistakes:
            with self.subTest(text), self.assertRaisesRegex(tercet.BadInput, text):
                call()
        with self.assertRaises(TypeError):
            publisher.send("t", 1)  # type: ignore[arg-type]
        publisher.close()
        self.assertEqual(read("t"), [])


class SendMany(unittest.TestCase):
    def test_generator_reuses_its_buffer_and_fails(self) -> None:
        def bodies() -> Iterator[bytearray]:
            buffer = bytearray(1)
            for buffer[0] in b"abc":
                yield buffer
            raise ValueError

        with CLUSTER.publisher() as publisher, self.assertRaises(ValueError):
            publisher.send_many("generated", bodies())
        self.assertEqual(read("generated"), [b"a", b"b", b"c"])


class Package(unittest.TestCase):
    def test_stub_has_the_texts_of_the_module(self) -> None:
        stub = ast.parse(pathlib.Path(tercet.__file__).with_suffix(".pyi").read_text())
        classes = [node for node in stub.body if isinstance(node, ast.ClassDef)]
        self.assertEqual(len(classes), len(tercet.__all__))
        for node in classes:
            found = getattr(tercet, node.name)
            self.assertEqual(ast.get_docstring(node), inspect.getdoc(found), node.name)
            for part in node.body:
                if isinstance(part, ast.FunctionDef) and not part.name.startswith("_"):
                    text = inspect.getdoc(getattr(found, part.name))
                    self.assertEqual(ast.get_docstring(part), text, f"{node.name}.{part.name}")

    def test_table_has_all_events(self) -> None:
        with CLUSTER.publisher("tables") as publisher:
            publisher.send("tables", b"\xff", attributes={"a": "1"}, priority=3, timestamp_ns=1_000)
            publisher.send_many("tables", map(str, range(1000)))
        table = CLUSTER.subscribe("tables", until_end=True).to_arrow()
        events = list(CLUSTER.subscribe("tables", until_end=True))
        for name in "offset", "topic", "body", "producer", "sequence", "priority":
            self.assertEqual(table[name].to_pylist(), [getattr(event, name) for event in events])
        self.assertEqual(table["timestamp"][0].value, 1_000)
        stopped = CLUSTER.subscribe("tables", until_end=True)
        stopped.stop()
        self.assertRaises(tercet.Error, stopped.to_arrow)
        self.assertRaisesRegex(tercet.BadInput, "would lack events", stopped.to_arrow)
        self.assertEqual(table["attributes"][0].as_py(), [("a", b"1")])


class With(unittest.TestCase):
    def test_exception_remains(self) -> None:
        for node in contextlib.nullcontext, silent_node:
            publisher = CLUSTER.publisher()
            with self.assertRaisesRegex(ValueError, "mine") as raised, node(), publisher:
                publisher.send("with", "1")
                raise ValueError("mine")
            self.assertIsNone(raised.exception.__cause__)

    def test_events_that_may_be_lost_are_reported(self) -> None:
        publisher = tercet.Cluster(timeout=3).publisher()
        with silent_node(), self.assertRaises(tercet.PublisherEnded), publisher:
            publisher.send("with", "2")


class Consumers(unittest.TestCase):
    def test_next_event_marks_the_one_before(self) -> None:
        publish("jobs", "1", "2", "3", "4")

        def consumer() -> tercet.Consumer:
            return CLUSTER.consumer("jobs-worker", "jobs")

        for job in consumer():
            if job.body == b"2":
                break  # It isn't done.
        with self.assertRaises(ValueError), consumer() as jobs:
            self.assertEqual(next(jobs).body, b"2")
            raise ValueError
        with consumer() as jobs:
            self.assertEqual(next(jobs).body, b"2")
        with consumer() as jobs:
            self.assertEqual([next(jobs).body, next(jobs).body], [b"3", b"4"])
        self.assertIsNone(consumer().next(0.1))

    def test_failure_before_the_end_does_not_count(self) -> None:
        publish("last", "1")

        def run() -> None:
            consumer = CLUSTER.consumer("last-worker", "last")

            def fail(event: tercet.Event, outputs: tercet.Outputs) -> None:
                consumer.stop()
                raise ValueError

            consumer.run(fail)

        run()
        self.assertEqual([found.attempts for found in CLUSTER.consumers() if found.name == "last-worker"], [0])

    def test_wrong_handlers_lose_nothing(self) -> None:
        publish("handlers", "1")
        consumer = CLUSTER.consumer("handlers-worker", "handlers", attempts=1)

        async def wait(event: tercet.Event, outputs: tercet.Outputs) -> None:
            pass

        def ask_consumer(event: tercet.Event, outputs: tercet.Outputs) -> None:
            try:
                consumer.next(0)
            finally:
                consumer.stop()

        def generate(event: tercet.Event, outputs: tercet.Outputs) -> Iterator[None]:
            yield

        wrong: list[Any] = [None, lambda event: None, wait, generate]
        for handler in wrong:
            with self.assertRaises(TypeError):
                consumer.run(handler)
        self.assertEqual(read("handlers-worker.dead-letter"), [])
        consumer.run(ask_consumer)
        [letter] = CLUSTER.subscribe("handlers-worker.dead-letter", until_end=True)
        self.assertIn(b"`run` uses this consumer", dict(letter.attributes)["tercet.error"])


class Threads(unittest.TestCase):
    def test_waiting_call_lets_others_run(self) -> None:
        subscriber = CLUSTER.subscribe("threads")
        threading.Timer(0.1, publish, ["threads", "1"]).start()
        self.assertEqual(next(subscriber).body, b"1")

    def test_waiting_query_delays_no_other(self) -> None:
        with ThreadPoolExecutor(30) as threads, LEDGER.publisher() as publisher:
            waiting = threads.submit(LEDGER.query, "ledger", "bob", (LEDGER.last_offset() or 0) + 1)
            requests = [b"%d" % number for number in range(300)]
            self.assertEqual(list(threads.map(lambda request: LEDGER.query("ledger", request), requests)), requests)
            self.assertFalse(waiting.done())
            publisher.publish("transfers", "alice bob 20")
            self.assertEqual(waiting.result(), b"20")

    def test_second_thread_needs_its_own_subscriber(self) -> None:
        for shared in CLUSTER.subscribe("none"), CLUSTER.consumer("shared", "none"):
            errors: list[str] = []

            def call(shared: tercet.Subscriber | tercet.Consumer = shared, errors: list[str] = errors) -> None:
                while not errors:
                    try:
                        shared.next(0.1)
                    except tercet.Error as error:
                        errors.append(str(error))

            threads = [threading.Thread(target=call) for _ in range(2)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
            self.assertRegex(errors[0], "each thread needs its own")

    def test_program_ends_while_daemons_work(self) -> None:
        program = """
import threading, time, tercet
def bodies():
    while True:
        yield "1"
        time.sleep(0.001)
def handle(event, outputs):
    started.set()
    while True:
        time.sleep(0.001)
cluster, started = tercet.Cluster(), threading.Event()
threading.Thread(target=cluster.publisher().send_many, args=("daemons", bodies()), daemon=True).start()
threading.Thread(target=cluster.consumer("daemons-worker", "daemons").run, args=(handle,), daemon=True).start()
started.wait()
"""
        self.assertEqual(subprocess.run([sys.executable, "-c", program], check=False, timeout=60).returncode, 0)

    def test_stop_ends_loops(self) -> None:
        subscriber, consumer = CLUSTER.subscribe("none"), CLUSTER.consumer("stopped", "none")
        threading.Timer(0.1, subscriber.stop).start()
        self.assertEqual(list(subscriber), [])
        before = signal.signal(signal.SIGTERM, lambda *_: consumer.stop())
        threading.Timer(0.1, os.kill, [os.getpid(), signal.SIGTERM]).start()
        consumer.run(ignore)
        signal.signal(signal.SIGTERM, before)


PARENT = CLUSTER.publisher("parent")


def use_inherited(number: int) -> str:
    try:
        PARENT.send("processes", str(number))
    except tercet.SystemFailure as error:
        return str(error)
    return ""


def use_own(number: int) -> int | None:
    with CLUSTER.publisher() as publisher:
        return publisher.publish("processes", str(number)).offset


class Processes(unittest.TestCase):
    def test_forked_children_need_clients_of_their_own(self) -> None:
        PARENT.send("processes", "0")
        with multiprocessing.get_context("fork").Pool(2) as pool:
            for text in pool.map(use_inherited, range(4)):
                self.assertIn("parent process", text)
            self.assertEqual(len(set(pool.map(use_own, range(1, 5)))), 4)
        PARENT.send("processes", "5")
        PARENT.close()
        self.assertEqual(sorted(read("processes")), [b"0", b"1", b"2", b"3", b"4", b"5"])


class Asyncio(unittest.TestCase):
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
        self.assertEqual(next(CLUSTER.consumer("cancelled-worker")).body, b"1")


if __name__ == "__main__":
    faulthandler.dump_traceback_later(300, exit=True)
    unittest.main()
