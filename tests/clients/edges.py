"""What the table can't show.

The test sets the servers, the process of their only node, an address without a node, that of a node with a service,
and that of one whose first events are deleted.
"""

import ast
import asyncio
import contextlib
import copy
import datetime
import decimal
import faulthandler
import fractions
import itertools
import multiprocessing
import os
import pathlib
import pickle
import signal
import subprocess
import sys
import threading
import time
import unittest
from collections.abc import AsyncIterable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

import tercet

Item = TypeVar("Item")

CLUSTER = tercet.Cluster()
NOBODY = tercet.Cluster(os.environ["NOBODY"])
LEDGER = tercet.Cluster(os.environ["LEDGER"])
TRIMMED = tercet.Cluster(os.environ["TRIMMED"])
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


async def first(events: AsyncIterable[Item]) -> Item:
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

    def test_spinning(self) -> None:
        """The timer's thread needs the global lock."""
        cluster = pickle.loads(pickle.dumps(tercet.Cluster(spin=3600)))
        publisher, subscriber = cluster.publisher(), cluster.subscribe("none")
        with silent_node():
            self.check(lambda: publisher.publish("spinning", ""), publisher.flush, subscriber.next, cluster.last_offset)
        publisher.close()
        self.assertRaisesRegex(tercet.BadInput, "bad spin", tercet.Cluster, spin=-1)

    def test_tables(self) -> None:
        nowhere, table = NOBODY.table("t"), CLUSTER.table("interrupted-rows")
        table.put("a", "1")
        watcher = table.watch("b")
        self.assertEqual(next(watcher).kind, "caught_up")
        self.check(NOBODY.tables, lambda: nowhere.put("a", ""), watcher.next, lambda: asyncio.run(first(watcher)))
        with silent_node():
            self.check(lambda: table.get("a"), table.watch, lambda: table.put("a", "2", if_absent=True))
        table.put("b", "3")
        self.assertEqual([row.value for row in table.list()], [b"1", b"3"])
        self.assertEqual(next(watcher).value, b"3")

    def test_get_of_state(self) -> None:
        publish("interrupted-state", "1")
        consumer = CLUSTER.consumer("interrupted-get", "interrupted-state", state="interrupted-sums", attempts=1)

        def wait(event: tercet.Event, outputs: tercet.Outputs) -> None:
            with silent_node(), contextlib.ExitStack() as at_end:
                timer = threading.Timer(0.3, press_ctrl_c)
                at_end.callback(timer.cancel)
                timer.start()
                outputs.get("interrupted-sums", "a")

        self.assertRaises(KeyboardInterrupt, consumer.run, wait)
        self.assertEqual(next(consumer).body, b"1")
        self.assertEqual(read("interrupted-get.dead-letter"), [])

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
        self.assertEqual(next(CLUSTER.consumer("last-attempt", "orders")).body, b"1")
        self.assertEqual(read("receipts") + read("last-attempt.dead-letter"), [])

    def test_interrupted_consumer_is_free_for_others(self) -> None:
        publish("cells", "1", "2")

        def interrupted(*_: object) -> None:
            raise KeyboardInterrupt

        # A notebook keeps them in the traceback.
        kept = [CLUSTER.consumer("notebook", "cells")]
        self.assertRaises(KeyboardInterrupt, kept[-1].run, interrupted)
        kept.append(CLUSTER.consumer("notebook", "cells"))
        self.assertRaises(KeyboardInterrupt, kept[-1].run_batch, interrupted)
        kept.append(CLUSTER.consumer("notebook", "cells"))
        self.assertEqual([next(kept[-1]).body, next(kept[-1]).body], [b"1", b"2"])
        self.check(kept[-1].next)
        publish("cells", "3")
        self.assertEqual(next(kept[0]).body, b"3")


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
            ("1 to 32", lambda: CLUSTER.subscribe([])),
            ("1 or more", lambda: CLUSTER.consumer("mistakes-batch").run_batch(print, -1)),
            ("begin", lambda: CLUSTER.consumer("mistakes").fail("nothing was begun")),
        ]
        for text, call in mistakes:
            with self.subTest(text), self.assertRaisesRegex(tercet.BadInput, text):
                call()
        with self.assertRaises(TypeError):
            publisher.send("t", 1)  # type: ignore[arg-type]
        publisher.close()
        self.assertEqual(read("t"), [])


class Selections(unittest.TestCase):
    def test_no_event_after_the_end(self) -> None:
        publish("ends.a", "1")
        publish("ends.other", "2")
        publish("ends.b", "3")
        publish("ends.other", "4")
        now = datetime.datetime.now(datetime.UTC)
        topics, end = ["ends.a", "ends.b"], CLUSTER.offset_at(now)
        subscribers = [CLUSTER.subscribe(topics, until=until) for until in (end, now)]
        subscribers.append(CLUSTER.subscribe(topics, until_end=True))
        publish("ends.a", "5")
        for subscriber in subscribers:
            self.assertEqual([event.body for event in subscriber], [b"1", b"3"])

    def test_deleted_time_is_an_error(self) -> None:
        early = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
        self.assertFalse(CLUSTER.subscribe("none", start=early).is_start_deleted)
        self.assertRaises(tercet.NotFound, TRIMMED.subscribe, start=early)
        self.assertRaises(tercet.NotFound, TRIMMED.offset_at, early)
        self.assertRaises(tercet.NotFound, TRIMMED.consumer, "c", start=early)
        TRIMMED.consumer("c", start="latest").close()
        TRIMMED.consumer("c", start=early).close()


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
    def test_stub_has_types_and_docstrings(self) -> None:
        # PyO3 writes `Any` or `Incomplete` where an annotation is missing, and mypy accepts both.
        stub = ast.parse(pathlib.Path(tercet.__file__).with_name("_tercet.pyi").read_text())
        classes = [node for node in stub.body if isinstance(node, ast.ClassDef) and node.name in tercet.__all__]
        members = [member for owner in classes for member in owner.body]
        methods = [member for member in members if isinstance(member, ast.FunctionDef | ast.AsyncFunctionDef)]
        self.assertIn("run", [method.name for method in methods])
        for method in methods:
            if method.name.endswith("__") or not method.name.startswith("_"):
                signature = ast.unparse(method.args) + ast.unparse(method.returns or ast.Name("Any"))
                self.assertNotRegex(signature.replace("Coroutine[Any, Any,", ""), r"\b(Any|Incomplete)\b", method.name)
            if not method.name.startswith("_"):
                self.assertTrue(ast.get_docstring(method), method.name)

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
            publisher = tercet.Cluster(timeout=3).publisher()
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

    def test_event_that_is_given_back_is_not_done(self) -> None:
        publish("returned", "1", "2")
        with CLUSTER.consumer("returned-worker", "returned") as jobs:
            for job in jobs:
                if job.body == b"2":
                    jobs.give_back()
                    break
        for _ in range(2):
            with CLUSTER.consumer("returned-worker", "returned") as jobs:
                self.assertEqual(next(jobs).body, b"2")
                jobs.close()
        [status] = [found for found in CLUSTER.consumers() if found.name == "returned-worker"]
        self.assertTrue(status.time_waiting)

    def test_rejected_batch_comes_in_halves(self) -> None:
        publish("rows", "1", "x", "3", "4", "5")
        consumer, calls = CLUSTER.consumer("rows-worker", "rows"), []

        def insert(batch: list[tuple[tercet.Event, tercet.Outputs]]) -> None:
            calls.append(b"".join(row.body for row, _ in batch))
            while batch:
                row, outputs = batch.pop()
                outputs.send("inserted", row.body)
            if b"x" in calls[-1]:
                raise tercet.Reject("no number")
            if b"5" in calls[-1]:
                consumer.stop()

        consumer.run_batch(insert, size=3, wait=60)
        self.assertEqual(calls, [b"1x3", b"1", b"x", b"345"])
        self.assertEqual(read("inserted"), [b"1", b"3", b"4", b"5"])
        self.assertEqual(read("rows-worker.dead-letter"), [b"x"])

    def test_batch_with_a_state_and_its_warnings(self) -> None:
        publish("counted", "a", "b", "a")
        cluster = tercet.Cluster(retry_forever=True)
        consumer = cluster.consumer("counter", "counted", state="counts")

        def count(batch: list[tuple[tercet.Event, tercet.Outputs]]) -> None:
            for event, outputs in batch:
                self.assertIsNone(event.change)
                outputs.put("counts", event.body, (outputs.get("counts", event.body) or b"") + b"x")
            consumer.stop()

        consumer.run_batch(count, size=3, wait=60)
        consumer.flush()

        def delete_with_publisher() -> None:
            with CLUSTER.publisher() as publisher:
                publisher.delete("counts", "b")

        for write in (lambda: CLUSTER.table("counts").delete("b"), delete_with_publisher):
            self.assertRaisesRegex(tercet.Error, "the state of the consumer 'counter'", write)
        changes = [event.change for event in CLUSTER.subscribe("counts", until_end=True)]
        self.assertEqual([(it.kind, it.key, it.value) for it in changes if it][2:], [("put", b"a", b"xx")])
        self.assertRaises(tercet.Refused, CLUSTER.consumer, "counter-2", "counted", state="counts")
        self.assertRaisesRegex(tercet.Error, "twice", CLUSTER.reset_consumer, "counter", "earliest")
        self.assertRaisesRegex(tercet.Error, "twice", CLUSTER.delete_consumer, "counter")
        with self.assertLogs("tercet") as logs:
            CLUSTER.consumer("counter-2", ["counted", ""]).close()
        self.assertIn("an empty filter stands beside 'counted'", logs.output[0])

    def test_read_from_a_deleted_time_names_it(self) -> None:
        start = datetime.datetime(2020, 2, 29, 12, tzinfo=datetime.UTC)
        self.assertRaisesRegex(tercet.NotFound, "2020-02-29T12:00:00Z", TRIMMED.subscribe, start=start)

    def test_new_loop_repeats_the_event_of_an_exception(self) -> None:
        publish("looped", "1", "2", "3")
        handled = []
        with CLUSTER.consumer("looper", "looped") as orders:
            with self.assertRaises(ValueError):
                for order in orders:
                    if order.body == b"2":
                        raise ValueError
                    handled.append(order.body)
            for order in orders:
                handled.append(order.body)
                if order.body == b"3":
                    break
        self.assertEqual(handled, [b"1", b"2", b"3"])

    def test_only_an_exception_gives_the_event_of_a_loop_back(self) -> None:
        publish("left", "1", "2", "3", "4")

        def fail(consumer: tercet.Consumer) -> None:
            for _ in consumer:
                raise ValueError

        def fail_with_variable(consumer: tercet.Consumer) -> None:
            numbered = enumerate(consumer)
            for _ in numbered:
                raise ValueError

        for interrupt in [fail, fail_with_variable]:
            with CLUSTER.consumer("leaver", "left") as consumer, contextlib.suppress(ValueError):
                interrupt(consumer)
        with CLUSTER.consumer("leaver", "left") as consumer, contextlib.suppress(ValueError):
            page = itertools.islice(consumer, 3)
            for _ in page:
                raise ValueError
        with CLUSTER.consumer("leaver", "left") as consumer:
            with contextlib.suppress(ValueError):
                fail(consumer)
            self.assertEqual(next(consumer).body, b"1")
            self.assertEqual([event.body for event in itertools.islice(consumer, 1)], [b"2"])
            for event in consumer:
                self.assertEqual(event.body, b"3")
                break
        with CLUSTER.consumer("leaver", "left") as consumer:
            self.assertEqual(next(consumer).body, b"4")

    def test_state_can_be_computed_again(self) -> None:
        publish("recounted", "1")

        def count() -> bytes:
            with CLUSTER.consumer("recounter", "recounted", state="recounts") as consumer:
                begun = consumer.begin(60)
                assert begun
                total = (begun[1].get("recounts", "total") or b"") + b"x"
                begun[1].put("recounts", "total", total)
                consumer.commit(begun[1])
            return total

        self.assertEqual(count(), b"x")
        self.assertRaisesRegex(tercet.Error, "count twice", CLUSTER.reset_consumer, "recounter", "earliest")
        CLUSTER.reset_consumer("recounter", "earliest", force=True)
        self.assertEqual(count(), b"xx")
        self.assertRaises(tercet.Error, CLUSTER.table("recounts").clear)
        CLUSTER.table("recounts", force=True).clear()
        CLUSTER.reset_consumer("recounter", "earliest")
        self.assertEqual(count(), b"x")
        CLUSTER.reset_consumer("recounter", topics=["other"])
        CLUSTER.consumer("recounter", "other", state="recounts").close()
        self.assertRaises(tercet.Error, CLUSTER.delete_consumer, "recounter")
        CLUSTER.delete_consumer("recounter", force=True)

    def test_close_logs_its_warning_at_once(self) -> None:
        publish("closing", "1")
        consumer = CLUSTER.consumer("closing-worker", "closing")
        begun = consumer.begin(60)
        assert begun
        with silent_node(), self.assertLogs("tercet") as logs:
            consumer.commit(begun[1])
            consumer.close()
        self.assertIn("has ended before its position", logs.output[-1])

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

    def test_worker_that_ends_reports_unacknowledged_work(self) -> None:
        program = pathlib.Path(__file__).with_name("ending_worker.py")
        publish("workers", "0")
        pipe = subprocess.PIPE
        for target in "publisher", "without_imports", "thread", "executor", "consumer":
            with subprocess.Popen([sys.executable, program, target], stdin=pipe, stdout=pipe, stderr=pipe) as run:
                assert run.stdout
                run.stdout.readline()
                with silent_node():
                    _, errors = run.communicate(b"1", timeout=60)
                self.assertEqual(errors.count(b"has ended"), 1, (target, errors))


class Tables(unittest.TestCase):
    def test_mistakes_become_errors(self) -> None:
        table: Any = CLUSTER.table("mistakes")
        self.assertRaises(TypeError, table.get, None)
        self.assertRaises(TypeError, table.put, "a", 1)
        self.assertRaises(OverflowError, table.put, "a", "1", if_offset=-1)
        self.assertRaisesRegex(tercet.BadInput, "use `if_absent", table.put, "a", "1", if_offset=0)
        self.assertRaisesRegex(tercet.BadInput, "one condition", table.put, "a", "1", if_offset=1, if_absent=True)
        self.assertRaisesRegex(tercet.BadInput, "bad table name", CLUSTER.consumer, "mistakes", state="")
        self.assertEqual(table.list(), [])

    def test_key_of_event_is_its_first(self) -> None:
        with CLUSTER.publisher() as publisher:
            publisher.send("keys", "", attributes=[("other", "a"), ("key", b"\xff"), ("key", "c")])
            publisher.send("keys", "")
        self.assertEqual([event.key for event in CLUSTER.subscribe("keys", until_end=True)], [b"\xff", b""])

    def test_threads_share_a_counter(self) -> None:
        table = CLUSTER.table("counters")

        def add(_: int) -> None:
            for _ in range(1000):
                row = table.get("visits")
                with contextlib.suppress(tercet.Conflict):
                    if row is None:
                        table.put("visits", "1", if_absent=True)
                    else:
                        table.put("visits", str(int(row.value) + 1), if_offset=row.offset)
                    return

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(add, range(40)))
        self.assertEqual([row.value for row in table.list()], [b"40"])

    def test_row_is_a_condition(self) -> None:
        table = CLUSTER.table("if-row")
        table.put("a", "1", if_row=None)
        row = table.get("a")
        self.assertRaises(tercet.Conflict, table.put, "a", "2", if_row=None)
        self.assertRaises(tercet.Conflict, table.delete, "a", if_row=None)
        self.assertRaisesRegex(tercet.BadInput, "another key", table.put, "b", "2", if_row=row)
        table.put("a", "2", if_row=row)
        self.assertRaises(tercet.Conflict, table.delete, "a", if_row=row)
        self.assertRaisesRegex(tercet.BadInput, "if_row", table.put, "a", "3", if_offset=None)
        self.assertEqual([row.value for row in table.list()], [b"2"])

    def test_forked_child_can_use_the_table(self) -> None:
        table = CLUSTER.table("forked")
        table.put("parent", "1")
        child = multiprocessing.get_context("fork").Process(target=table.put, args=("child", "2"))
        child.start()
        child.join()
        table.put("parent", "3")
        self.assertEqual([row.value for row in table.list()], [b"2", b"3"])

    def test_waiting_get_blocks_no_other_thread(self) -> None:
        publish("waiting-state", "1")
        consumer = CLUSTER.consumer("waiting-get", "waiting-state", state="waiting-sums")
        _, outputs = consumer.begin() or self.fail("no event")

        def get() -> bytes | None:
            while True:
                # Another try if the other thread was there first.
                with contextlib.suppress(tercet.BadInput):
                    return outputs.get("waiting-sums", "a")

        with ThreadPoolExecutor() as threads:
            with silent_node(), self.assertRaisesRegex(tercet.BadInput, "another call uses these outputs"):
                value = threads.submit(get)
                while not value.done():
                    self.assertTrue(outputs.is_takeover)
            self.assertIsNone(value.result())
        consumer.commit(outputs)

    def test_loop_serves_watcher_and_state(self) -> None:
        publish("async-amounts", "1", "2", "3")
        watcher = CLUSTER.table("async-sums").watch()
        consumer = CLUSTER.consumer("async-adder", "async-amounts", state="async-sums")

        async def add(event: tercet.Event, outputs: tercet.Outputs) -> None:
            total = await asyncio.to_thread(outputs.get, "async-sums", "all")
            outputs.put("async-sums", "all", str(int(total or 0) + int(event.body)))

        async def main() -> list[bytes]:
            adder, values = asyncio.create_task(consumer.run_async(add)), []
            async for change in watcher:
                values.append(change.value)
                if len(values) == 4:
                    watcher.stop()
            consumer.stop()
            await adder
            return values

        self.assertEqual(asyncio.run(main()), [b"", b"1", b"3", b"6"])


class Time(unittest.TestCase):
    def test_rows_expire(self) -> None:
        table = CLUSTER.table("timed-rows")
        table.put("long", "1", expire=datetime.timedelta(hours=1), if_absent=True)
        self.assertTrue(all(0 < (row.expires_in or 0) <= 3600 for row in table.list()))
        changes = table.watch(prefix="short")
        with CLUSTER.publisher() as publisher:
            publisher.put("timed-rows", "short", "2", expire=datetime.datetime.now(datetime.UTC))
        found = [(change.kind, change.is_expiry) for _, change in zip(range(3), changes, strict=False)]
        self.assertEqual(found, [("caught_up", False), ("put", False), ("delete", True)])

    def test_only_numbers_are_seconds(self) -> None:
        class Flag:
            def __float__(self) -> float:
                return 0.0

        naive = type("Naive", (datetime.tzinfo,), {"utcoffset": lambda *_: None})()
        table = CLUSTER.table("timed-numbers")
        for bad in False, True, Flag(), datetime.datetime(2100, 1, 1, tzinfo=naive):
            self.assertRaises(tercet.BadInput, table.put, "bad", "", expire=bad)
        for number in decimal.Decimal("3600.5"), fractions.Fraction(7201, 2):
            table.put(str(number), "", expire=number)  # type: ignore[arg-type]
        self.assertEqual([3000 < (row.expires_in or 0) <= 3600.5 for row in table.list()], [True, True])

    def test_timers_are_listed_and_cancelled(self) -> None:
        with CLUSTER.publisher() as publisher:
            for name, hours in ("a", 3), ("b", 2), ("c", 1):
                old = {"key": "replaced"}
                publisher.send_later("timed", name, after=hours * 3600, name=name, key=name * 2, attributes=old)
            publisher.cancel("timed", "b")
            now = datetime.datetime.now(datetime.UTC)
            for bad in {}, {"after": -1}, {"after": float("nan")}, {"after": 1e10}, {"after": 1, "at": now}:
                self.assertRaises(tercet.BadInput, publisher.publish_later, "timed", "", **bad)
        self.assertEqual([timer.name for timer in CLUSTER.timers("timed")], [b"c", b"a"])
        self.assertEqual([copy.copy(timer).key for timer in CLUSTER.timers("timed")], [b"cc", b"aa"])
        rows = [event.topic for event in CLUSTER.subscribe("tercet.later.*", until_end=True) if event.is_timer_row]
        self.assertEqual(rows, ["tercet.later.timed"] * 4)
        self.assertEqual([CLUSTER.cancel_timer("timed", name) for name in "abc"], [True, False, True])

    def test_lost_lock_raises_at_its_end(self) -> None:
        locks = CLUSTER.table("timed-locks")
        with locks.lock("job", expire=600) as first:
            self.assertRaises(tercet.Conflict, locks.lock, "job", wait=0)
        with self.assertRaises(tercet.Conflict), locks.lock("job", expire=1) as second:
            locks.put("job", "thief")
            self.assertTrue(second.wait_until_lost())
        self.assertLess(first.token, second.token)


class Transactions(unittest.TestCase):
    def test_only_the_own_row_or_an_offset_is_a_version(self) -> None:
        table = CLUSTER.table("versions")
        table.put("a", "1")
        require = tercet.Transaction().require
        self.assertRaises(tercet.BadInput, require, "versions", "b", table.get("a"))
        for wrong in True, "1", 1.0:
            self.assertRaises(TypeError, require, "versions", "a", wrong)

    def test_forked_child_commits_too(self) -> None:
        write = tercet.Transaction()
        write.send("forked-transactions", "1")
        committed = CLUSTER.commit(write)
        self.assertEqual(pickle.loads(pickle.dumps(committed)), committed)
        child = multiprocessing.get_context("fork").Process(target=CLUSTER.commit, args=[write])
        child.start()
        child.join()
        CLUSTER.commit(write)
        self.assertEqual(read("forked-transactions"), [b"1"] * 3)


class Values(unittest.TestCase):
    def test_values_can_be_pickled_and_copied(self) -> None:
        with CLUSTER.publisher() as publisher:
            ack = publisher.publish("pickled", "1", attributes={"key": "a"}, priority=2)
        with CLUSTER.consumer("pickled-worker", "pickled") as consumer:
            event = next(consumer)
        table = CLUSTER.table("pickled-rows")
        table.put(b"\xff", "1")
        of_tables = table.list()[0], next(table.watch()), CLUSTER.tables()[0]
        for value in ack, event, CLUSTER.consumers()[0], *CLUSTER.status().values(), *of_tables:
            names = [name for name in dir(value) if not name.startswith("_")]
            for other in pickle.loads(pickle.dumps(value)), copy.copy(value), copy.deepcopy(value):
                self.assertIs(type(other), type(value))
                self.assertEqual([getattr(other, name) for name in names], [getattr(value, name) for name in names])


if __name__ == "__main__":
    faulthandler.dump_traceback_later(300, exit=True)
    unittest.main()
