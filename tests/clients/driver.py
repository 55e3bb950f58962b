"""The driver in Python. tests/clients/main.rs describes its commands."""

import math
import os
import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TypeVar
from urllib.parse import quote, unquote_to_bytes

import tercet

Result = TypeVar("Result")

KINDS = {
    tercet.Unavailable: 1,
    tercet.NotAcknowledged: 2,
    tercet.BadInput: 3,
    tercet.Refused: 4,
    tercet.PublisherEnded: 5,
    tercet.LimitReached: 6,
    tercet.NotFound: 7,
    tercet.DataLoss: 8,
    tercet.Conflict: 9,
    tercet.SystemFailure: 11,
    tercet.IdReused: 12,
    tercet.SequenceReused: 13,
    tercet.Rejected: 14,
    tercet.ReplyForgotten: 15,
}


def with_event(call: Callable[..., Result], fields: tuple[bytes, ...]) -> Result:
    """Calls a function with the event of a command."""
    topic, body, priority, timestamp, *rest = fields
    attributes = [(name.decode(), value) for name, value in zip(rest[::2], rest[1::2], strict=True)]
    timestamp_ns = int(timestamp) or None
    return call(topic.decode(), body, attributes=attributes, priority=int(priority), timestamp_ns=timestamp_ns)


def parse_place(field: bytes) -> int | datetime:
    """An offset, or a time."""
    if field.isdigit():
        return int(field)
    return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=int(field[1:]) // 1000)


def parse_start(field: bytes) -> str | int | datetime:
    return field.decode() if field.isalpha() else parse_place(field)


def show(event: tercet.Event | None) -> str:
    if event is None:
        return "none"
    numbers = [event.offset, event.sequence, event.timestamp_ns, event.priority]
    texts = [event.topic, event.producer, event.body, *(part for pair in event.attributes for part in pair)]
    return " ".join(["event", *map(str, numbers), *(quote(text, safe="") for text in texts)])


def show_error(error: tercet.Error) -> str:
    return f"error {KINDS[type(error)]} {quote(str(error), safe='')}"


def show_reply(get: Callable[[], tercet.Reply | None]) -> str:
    """The answer for the reply that `get` returns, or for the error of its call."""
    try:
        reply = get()
    except (tercet.Rejected, tercet.ReplyForgotten, tercet.IdReused) as error:
        return f"ok {error.sequence} {error.offset or 0} {show_error(error)}"
    if reply is None:
        return "none"
    return f"ok {reply.sequence} {reply.offset or 0} {int(reply.is_duplicate)} {quote(reply.body, safe='')}"


def show_row(row: tercet.Row | tercet.Change) -> str:
    """Its fields, after a space."""
    return f" {quote(row.key, safe='')} {quote(row.value, safe='')} {row.offset}"


class Driver:
    """Has a method for each command. It returns the answer, if that isn't `ok`."""

    new_cluster: Callable[..., tercet.Cluster]
    cluster: tercet.Cluster
    name: str | None
    publisher: tercet.Publisher
    caller: tercet.Caller
    subscriber: tercet.Subscriber
    consumer: tercet.Consumer
    outputs: tercet.Outputs
    table: tercet.Table
    watcher: tercet.Watcher
    transaction: tercet.Transaction

    def answer(self, line: str) -> str:
        command, _, rest = line.partition(" ")
        if command == "fork":
            return self.fork(rest)
        fields = line.split(" ")[1:]
        try:
            answer: str | None = getattr(self, f"do_{command}")(*map(unquote_to_bytes, fields))
            return answer or "ok"
        except tercet.Error as error:
            return show_error(error)

    def fork(self, command: str) -> str:
        reader, writer = os.pipe()
        child = os.fork()
        if child == 0:
            os.write(writer, self.answer(command).encode())
            os._exit(0)
        os.close(writer)
        with open(reader) as pipe:
            answer = pipe.read()
        assert os.waitpid(child, 0) == (child, 0)
        return answer

    def drop(self, client: str) -> None:
        """Drops a client, if it is open."""
        self.__dict__.pop(client, None)

    def do_cluster(self, servers: bytes, timeout: bytes, certificate: bytes) -> None:
        self.new_cluster = partial(
            tercet.Cluster, servers.decode(), tls_cert=certificate.decode() or None, timeout=int(timeout) / 1000
        )
        self.cluster = self.new_cluster()

    def do_spin(self, time: bytes) -> None:
        self.cluster = self.new_cluster(spin=float(time) / 1000)

    def do_shared_memory(self) -> str:
        clients = self.publisher, self.subscriber, self.consumer
        return "ok " + " ".join(str(int(client.uses_shared_memory)) for client in clients)

    def do_no_delay_publisher(self) -> None:
        self.publisher = self.cluster.publisher(no_delay=True)

    def do_last_offset(self) -> str:
        return f"ok {self.cluster.last_offset() or 0}"

    def do_query(self, service: bytes, request: bytes, offset: bytes) -> str:
        answer = self.cluster.query(service.decode(), request, int(offset) or None)
        return f"ok {quote(answer, safe='')}"

    def do_publisher(self, name: bytes) -> str:
        self.drop("publisher")
        self.name = name.decode() or None
        self.publisher = self.cluster.publisher(self.name)
        return f"ok {self.publisher.next_sequence}"

    def do_set_next_sequence(self, sequence: bytes) -> None:
        self.drop("publisher")
        self.publisher = self.cluster.publisher(self.name, first_sequence=int(sequence))

    def do_send(self, *event: bytes) -> str:
        return f"ok {with_event(self.publisher.send, event)}"

    def do_publish(self, *event: bytes) -> str:
        ack = with_event(self.publisher.publish, event)
        return f"ok {ack.sequence} {ack.offset or 0} {int(ack.is_duplicate)}"

    def do_caller(self, service: bytes, name: bytes) -> None:
        self.drop("caller")
        self.caller = self.cluster.caller(service.decode(), name.decode() or None)

    def do_call(self, *event: bytes) -> str:
        return show_reply(lambda: with_event(self.caller.call, event))

    def do_send_call(self, *event: bytes) -> str:
        return f"ok {with_event(self.caller.send, event)}"

    def do_poll_call(self, timeout: bytes) -> str:
        return show_reply(lambda: self.caller.poll(int(timeout) / 1000))

    def do_flush(self) -> None:
        self.publisher.flush()

    def do_close(self) -> None:
        self.publisher.close()

    def do_subscriber(self, start: bytes, filter: bytes) -> None:
        self.drop("subscriber")
        self.subscriber = self.cluster.subscribe(filter.decode(), start=start.decode())

    def do_reader(self, name: bytes, key: bytes, start: bytes, end: bytes, *filters: bytes) -> None:
        self.do_close_reader()
        topics = [part.decode() for part in filters]
        if name:
            self.consumer = self.cluster.consumer(name.decode(), topics, start=parse_start(start))
            return
        until = None if end == b"end" else parse_place(end)
        self.subscriber = self.cluster.subscribe(
            topics, key=key or None, start=parse_start(start), until=until, until_end=until is None
        )

    def do_close_reader(self) -> None:
        for client in ["subscriber", "outputs", "consumer"]:
            self.drop(client)

    def do_reset(self, name: bytes, to: bytes) -> None:
        self.cluster.reset_consumer(name.decode(), parse_start(to))

    def do_next(self, timeout: bytes) -> str:
        return show(self.subscriber.next(float(timeout) / 1000))

    def do_position(self) -> str:
        return f"ok {self.subscriber.position}"

    def do_consumer(self, name: bytes, start: bytes, filter: bytes, attempts: bytes) -> None:
        self.drop("consumer")
        self.consumer = self.cluster.consumer(
            name.decode(), filter.decode(), start=start.decode(), attempts=int(attempts)
        )

    def do_shared_consumer(self, name: bytes, start: bytes, filter: bytes, attempts: bytes) -> None:
        self.consumer = self.cluster.shared_consumer(
            name.decode(), filter.decode(), start=start.decode(), attempts=int(attempts)
        )

    def do_is_takeover(self) -> str:
        return f"ok {self.outputs.is_takeover:d}"

    def do_begin(self, timeout: bytes) -> str:
        begun = self.consumer.begin(float(timeout) / 1000)
        if begun is None:
            return "none"
        event, self.outputs = begun
        return show(event)

    def do_output(self, *event: bytes) -> None:
        with_event(self.outputs.send, event)

    def do_commit(self) -> None:
        self.consumer.commit(self.outputs)

    def do_fail(self, error: bytes) -> None:
        self.consumer.fail(error.decode())

    def do_reject(self, reason: bytes) -> None:
        self.consumer.fail(tercet.Reject(reason.decode()))

    def do_run(self, topic: bytes, last: bytes) -> None:
        def copy(event: tercet.Event, outputs: tercet.Outputs) -> None:
            outputs.send(topic.decode(), event.body)
            if event.body == last:
                self.consumer.stop()
            if event.body.startswith(b"bad"):
                raise RuntimeError("bad event")

        self.consumer.run(copy)

    def do_flush_consumer(self) -> None:
        self.consumer.flush()

    def do_table(self, name: bytes) -> None:
        self.table = self.cluster.table(name.decode())

    def do_tables(self) -> str:
        return "ok" + "".join(f" {quote(it.name, safe='')} {it.rows} {it.bytes}" for it in self.cluster.tables())

    def do_get(self, key: bytes, offset: bytes) -> str:
        row = self.table.get(key, offset=int(offset) or None)
        return "ok" + show_row(row) if row else "none"

    def do_list(self, prefix: bytes) -> str:
        return "ok" + "".join(map(show_row, self.table.list(prefix)))

    def do_put(self, key: bytes, value: bytes, condition: bytes) -> str:
        if condition.isdigit():
            return f"ok {self.table.put(key, value, if_offset=int(condition))}"
        return f"ok {self.table.put(key, value, if_absent=condition == b'absent')}"

    def do_delete(self, key: bytes, condition: bytes) -> str:
        return f"ok {self.table.delete(key, if_offset=int(condition)) if condition else self.table.delete(key)}"

    def do_delete_prefix(self, prefix: bytes) -> str:
        return f"ok {self.table.delete_prefix(prefix)}"

    def do_clear(self) -> str:
        return f"ok {self.table.clear()}"

    def do_watch(self, prefix: bytes) -> None:
        self.watcher = self.table.watch(prefix=prefix)

    def do_change(self, timeout: bytes) -> str:
        change = self.watcher.next(float(timeout) / 1000)
        return f"ok {change.kind}{show_row(change)}" if change else "none"

    def do_send_put(self, table: bytes, key: bytes, value: bytes) -> str:
        return f"ok {self.publisher.put(table.decode(), key, value)}"

    def do_send_delete(self, table: bytes, key: bytes) -> str:
        return f"ok {self.publisher.delete(table.decode(), key)}"

    def do_state_consumer(self, name: bytes, filter: bytes, is_shared: bytes) -> None:
        self.drop("consumer")
        open_consumer = self.cluster.shared_consumer if int(is_shared) else self.cluster.consumer
        self.consumer = open_consumer(name.decode(), filter.decode(), state=self.table.name)

    def do_output_get(self, table: bytes, key: bytes) -> str:
        value = self.outputs.get(table.decode(), key)
        return "none" if value is None else f"ok {quote(value, safe='')}"

    def do_output_put(self, table: bytes, key: bytes, value: bytes) -> None:
        self.outputs.put(table.decode(), key, value)

    def do_output_delete(self, table: bytes, key: bytes) -> None:
        self.outputs.delete(table.decode(), key)

    def do_run_batch(self, table: bytes) -> None:
        def put(batch: list[tuple[tercet.Event, tercet.Outputs]]) -> None:
            for event, outputs in batch:
                outputs.put(table.decode(), event.key, event.body)
            self.consumer.stop()

        self.consumer.run_batch(put, size=2, wait=math.inf)

    def do_tx_new(self, id: bytes, input: bytes | None = None) -> None:
        self.transaction = tercet.Transaction(id=id or None, input=input)

    def do_tx_require(self, table: bytes, key: bytes, condition: bytes) -> None:
        self.transaction.require(table.decode(), key, None if condition == b"absent" else int(condition))

    def do_tx_send(self, *event: bytes) -> None:
        with_event(self.transaction.send, event)

    def do_tx_send_later(self, delay: bytes, name: bytes, *event: bytes) -> None:
        with_event(partial(self.transaction.send_later, after=int(delay) / 1000, name=name), event)

    def do_tx_cancel(self, topic: bytes, name: bytes) -> None:
        self.transaction.cancel(topic.decode(), name)

    def do_tx_put(self, table: bytes, key: bytes, value: bytes, expiry: bytes) -> None:
        self.transaction.put(table.decode(), key, value, expire=int(expiry) / 1000 or None)

    def do_tx_delete(self, table: bytes, key: bytes) -> None:
        self.transaction.delete(table.decode(), key)

    def do_tx_commit(self) -> str:
        committed = self.cluster.commit(self.transaction)
        return f"ok {committed.offset} {committed.is_duplicate:d}"


def main() -> None:
    driver = Driver()
    print("ready", flush=True)
    for line in sys.stdin:
        print(driver.answer(line.removesuffix("\n")), flush=True)


if __name__ == "__main__":
    main()
