"""A client of the Tercet event log. The calls that wait let other threads run, and Ctrl-C ends them."""

import builtins
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from os import PathLike
from types import TracebackType
from typing import Any, Generic, Literal, Self, SupportsIndex, TypeAlias, TypeVar, final

import pyarrow  # type: ignore[import-untyped]

__all__ = [
    "Ack",
    "BadInput",
    "Caller",
    "Change",
    "Cluster",
    "Committed",
    "Conflict",
    "Consumer",
    "ConsumerStatus",
    "DataLoss",
    "Error",
    "Event",
    "IdReused",
    "LimitReached",
    "Lock",
    "NodeStatus",
    "NotAcknowledged",
    "NotFound",
    "Outputs",
    "Publisher",
    "PublisherEnded",
    "Refused",
    "Reject",
    "Rejected",
    "Reply",
    "ReplyForgotten",
    "Row",
    "SequenceReused",
    "Subscriber",
    "SystemFailure",
    "Table",
    "TableStatus",
    "Timer",
    "Transaction",
    "Unavailable",
    "Watcher",
]

_Result_co = TypeVar("_Result_co", covariant=True)
_Filter: TypeAlias = str | Iterable[str]
_Start: TypeAlias = str | SupportsIndex | datetime
_Data: TypeAlias = bytes | bytearray | memoryview | str
_Delay: TypeAlias = float | timedelta
_Attributes: TypeAlias = Mapping[str, _Data] | Iterable[tuple[str, _Data]]

class Error(Exception):
    """A call has failed. The text says what happened, and what to do."""

    is_temporary: bool
    """Whether no node, leader or progress was found in time. The client remains usable, so repeat the call."""

class Unavailable(Error):
    """No node, leader or progress in time. Call again."""

class NotAcknowledged(Error):
    """The publisher has taken the event, but it isn't acknowledged. Don't publish it again, but call `flush`.

    After a write of a `Table`, the row may be stored or not, so read it again. After `Cluster.commit`, repeat the
    transaction only if it has an id.
    """

class BadInput(Error, ValueError):
    """A name, an address, a position or an event is not allowed. Correct it."""

class Refused(Error):
    """The servers don't serve this client: another cluster, an older version, or no Tercet nodes."""

class PublisherEnded(Error):
    """This publisher or consumer has ended. Open it again to see what is written.

    If another copy of the program has opened the name, don't do that while it runs: the two would end each other.
    """

class LimitReached(Error):
    """The cluster has too many producers or members, or no space for more rows or ids."""

class NotFound(Error):
    """There is no such consumer or service, or the events are deleted."""

class DataLoss(Error):
    """Events are damaged, lost or out of order. Check the nodes."""

class Conflict(Error):
    """A condition of a write or a transaction doesn't hold, or the cluster can't make this change now."""

class IdReused(Error):
    """The id belongs to another event or transaction. Nothing was stored, and the publisher remains usable."""

    sequence: int
    offset: int | None

class SequenceReused(Error):
    """The sequences belong to other events, or can't be compared with them. Nothing was stored."""

class Rejected(Error):
    """The service has failed to apply this call. The text has its error. The caller remains usable."""

    sequence: int
    offset: int | None

class ReplyForgotten(Error):
    """The call was applied once, but its reply is no longer stored. The caller remains usable."""

    sequence: int
    offset: int | None

class SystemFailure(Error):
    """The operating system refused a resource, or the client belongs to the parent process."""

class Reject(Exception):
    """For a consumer's handler: no later attempt can succeed, so the event becomes a dead letter at once."""

@final
class Event:
    """A committed event. It is a copy, so keep it as long as you like."""
    @property
    def offset(self) -> int:
        """Its number in the log, from 1. The same on every node."""
    @property
    def topic(self) -> str:
        """Its topic."""
    @property
    def body(self) -> bytes:
        """Its content."""
    @property
    def producer(self) -> str:
        """The name of its publisher."""
    @property
    def sequence(self) -> int:
        """Its number within its producer, from 1."""
    @property
    def priority(self) -> int:
        """The publisher's priority. Tercet doesn't use it."""
    @property
    def timestamp(self) -> datetime:
        """The publisher's clock, to the microsecond. `timestamp_ns` has nanoseconds since 1970."""
    @property
    def timestamp_ns(self) -> int:
        """The publisher's clock, in nanoseconds since 1970."""
    @property
    def written_ns(self) -> int:
        """The leader's clock when it wrote the event, in nanoseconds since 1970."""
    @property
    def attributes(self) -> tuple[tuple[str, bytes], ...]:
        """Names and values, in the publisher's order. Names can repeat."""
    @property
    def key(self) -> bytes:
        """The value of its first attribute "key". Empty: it has none."""
    @property
    def change(self) -> Change | None:
        """The put or the delete that it is, in the table that has its topic as its name. `None`: it is no row."""
    @property
    def is_timer_row(self) -> bool:
        """Whether it only sets or ends a timer. Only a filter for `tercet.later.` selects such an event."""

@final
class Ack:
    """The cluster has written an event durably."""
    @property
    def sequence(self) -> int:
        """The event's number within its publisher, from 1."""
    @property
    def offset(self) -> int | None:
        """Its offset in the log; for a duplicate, that of the first event. `None`: it was written long ago."""
    @property
    def is_duplicate(self) -> bool:
        """An earlier event has this sequence or this id (the attribute `tercet.id`), so this one wasn't written."""

@final
class Reply:
    """The reply of a service to a call. The call is durable, and the service has applied it once."""
    @property
    def body(self) -> bytes:
        """Empty if the service has given no reply."""
    @property
    def sequence(self) -> int:
        """The call's number within its caller, from 1."""
    @property
    def offset(self) -> int | None:
        """The call's offset in the log; for a duplicate, that of the first call. `None`: it is no longer known."""
    @property
    def is_duplicate(self) -> bool:
        """An earlier call has this id or this sequence, and this is its reply."""

@final
class Cluster:
    """A cluster: where its nodes are, and how long to wait for them. Creating it connects to nothing.

    `servers` is a text such as "10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001". Without `servers` and `tls_cert`,
    the environment variables TERCET_SERVERS and TERCET_TLS_CERT count, as for the command `tercet`. After
    `timeout` seconds without any progress, a call raises `Unavailable`. The nodes log `client_name`.
    Calls that wait spin for `spin` seconds before they sleep, without the global lock. That needs a free core.
    With `retry_forever`, publishers and consumers wait through an outage of any length, and log warnings.

    A cluster can be pickled, so `multiprocessing` can pass it to other processes. Its clients can't.
    """
    def __new__(
        cls,
        servers: str | None = None,
        *,
        tls_cert: str | PathLike[str] | None = None,
        timeout: float = 30.0,
        client_name: str = "tercet-python",
        spin: float = 0.0,
        retry_forever: bool = False,
    ) -> Self: ...
    def publisher(
        self, name: str | None = None, *, first_sequence: int | None = None, no_delay: bool = False
    ) -> Publisher:
        """Opens a publisher. Open it once, and keep it: any number of threads can use it.

        Only one at a time can use a name, so give each process its own. The cluster remembers the name and
        its next sequence, and writes events that are sent again only once. `first_sequence` repeats events
        from there on. Without a name, the publisher gets a random one.

        With `no_delay`, each event leaves during the call that sends it. That lowers the highest rate.
        Bytes that don't fit into the socket or the shared memory always wait.
        """
    def caller(
        self, service: str, name: str | None = None, *, first_sequence: int | None = None, no_delay: bool = False
    ) -> Caller:
        """Opens a caller of the service with this name. Open it once, and keep it: any number of threads can use it.

        The other arguments are those of `publisher`. If there is no such service, the first call raises `NotFound`.
        """
    def subscribe(
        self,
        filter: _Filter = "",
        *,
        key: _Data | None = None,
        start: _Start = "earliest",
        strict: bool = False,
        until: SupportsIndex | datetime | None = None,
        until_end: bool = False,
    ) -> Subscriber:
        """Reads events in order. The subscriber is an iterator, which waits for new events.

        `filter` is a topic, a prefix that ends in "*", or a list of up to 32; "" selects everything. `start` is
        "earliest", "latest", an offset, a position (`Subscriber.position`), or a `datetime` with a time zone.
        If retention has deleted events of that time, this raises `NotFound`. `strict` has no effect.

        The iteration ends before `until`, which is an offset or a `datetime`. With `until_end`, it ends after
        the events that the log has at the time of this call.

        With `key`, it gets only the events with exactly this key. The node finds them without reading the whole log.
        """
    def consumer(
        self,
        name: str,
        filter: _Filter = "",
        *,
        start: _Start = "earliest",
        strict: bool = False,
        attempts: int | None = None,
        state: str | None = None,
    ) -> Consumer:
        """Opens a consumer: it continues where it stopped, on whatever machine, because the cluster stores its
        position.

        `filter`, `start` and `strict` are those of `subscribe`, but only a new consumer begins at `start`. While
        another program uses the name, this one stands by and gets no events. `attempts` says how often an event
        is tried before it becomes a dead letter; 0 is for ever. By default, it is tried five times, or for 10
        minutes while all events fail.

        `state` is the name of a table that only this consumer writes. `Outputs.get` reads it.
        """
    def shared_consumer(
        self,
        name: str,
        filter: _Filter = "",
        *,
        start: _Start = "earliest",
        strict: bool = False,
        attempts: int | None = None,
        state: str | None = None,
    ) -> Consumer:
        """Like `consumer`, but all programs with this name share the events, and take over from each other.

        Events with the same attribute "key" are handled one after the other, in order. Others have no order.
        An event can use a row of `state` only if the row's key, up to its first "|", is the event's key.
        """
    def table(self, name: str) -> Table:
        """The table with this name. Nobody creates it: a table exists while it has rows. It connects at its first
        call.
        """
    def tables(self) -> list[TableStatus]:
        """All tables that have rows and that this client may read, sorted by name."""
    def timers(self, topic: str = "*", *, count: int | None = None) -> list[Timer]:
        """The delayed events that wait, the earliest first, and at most `count`. `topic` can be a prefix that ends
        in "*".
        """
    def cancel_timer(self, topic: str, name: _Data) -> bool:
        """Cancels a timer. `True`: its event is never published. `False`: there is no such timer, for example because
        it has fired.
        """
    def commit(self, transaction: Transaction) -> Committed:
        """Stores all writes of a transaction, and waits until they are durable. If a condition doesn't hold, this
        stores nothing, and raises `Conflict`.

        After `NotAcknowledged`, the transaction may be stored or not; with an id, it is safe to repeat. Any number
        of threads can commit at a time. The cluster keeps the connections, and a forked child opens its own.
        """
    async def commit_async(self, transaction: Transaction) -> Committed:
        """Like `commit`, in an event loop. If the task is cancelled, the transaction may be stored or not."""
    def _start_commit(self, calls: _AsyncCalls, transaction: Transaction) -> _AsyncCall[Committed]: ...
    def query(self, service: str, request: _Data, offset: int | None = None) -> bytes:
        """Asks the service that runs in the nodes, and returns its answer.

        The answer includes the event at `offset`. Without one, it includes all events that were acknowledged
        before this call. Any number of threads can ask at a time. The cluster keeps the connections for later
        queries, and a forked child opens its own.
        """
    def last_offset(self) -> int | None:
        """The offset of the last event, or `None` if there is none."""
    def offset_at(self, time: datetime, *, strict: bool = False) -> int:
        """The offset of the first event that was written at this time or later, or that of the next event.

        If retention has deleted events of that time, this raises `NotFound`. With `strict`, it also searches kept topics.
        """
    def status(self) -> dict[str, NodeStatus | Error]:
        """Asks each server for its status, for at most two seconds. A server that doesn't answer has an error
        instead.
        """
    def consumers(self) -> list[ConsumerStatus]:
        """All consumers that the cluster knows, sorted by name."""
    def reset_consumer(self, name: str, to: _Start) -> int:
        """Lets a consumer continue somewhere else, and returns the offset. `to` is one of the starts of
        `subscribe`, or "next", which passes missing events. A program that uses the consumer gets an error, and
        must open it again.
        """
    def delete_consumer(self, name: str) -> ConsumerStatus:
        """Deletes a consumer, and returns what was known of it. If a program opens the name again, it is a new
        consumer.
        """
    def __getnewargs_ex__(self) -> tuple[tuple[()], dict[str, object]]: ...

@final
class Publisher:
    """Publishes events under one name. For any number of threads.

    A `with` block waits at its end until all events are durable. After an exception, it only logs a
    failure.
    """
    def publish(
        self,
        topic: str,
        body: _Data,
        *,
        attributes: _Attributes | None = None,
        priority: int = 0,
        timestamp_ns: int | None = None,
    ) -> Ack:
        """Publishes an event, and waits until it is durable. Only then tell others that you have accepted it.

        After `NotAcknowledged`, don't publish the event again, but call `flush`. After any other error, it
        was not taken. `attributes` is a mapping, or pairs of names and values.
        """
    async def publish_async(
        self,
        topic: str,
        body: _Data,
        *,
        attributes: _Attributes | None = None,
        priority: int = 0,
        timestamp_ns: int | None = None,
    ) -> Ack:
        """Like `publish`, in an event loop. Events keep the order in which their calls begin.

        If the task is cancelled, the event may still be stored. Don't publish it again, but call `flush`.
        """
    def send(
        self,
        topic: str,
        body: _Data,
        *,
        attributes: _Attributes | None = None,
        priority: int = 0,
        timestamp_ns: int | None = None,
    ) -> int:
        """Sends an event without waiting for its acknowledgement, and returns its sequence. Much faster than
        `publish`.

        The event is lost if the process ends before it is acknowledged, so call `flush` or `close` later, or
        use `with`. Waits while too many events aren't acknowledged.
        """
    def publish_later(
        self,
        topic: str,
        body: _Data,
        *,
        after: _Delay | None = None,
        at: datetime | None = None,
        name: _Data | None = None,
        attributes: _Attributes | None = None,
        priority: int = 0,
        timestamp_ns: int | None = None,
    ) -> Ack:
        """Like `publish`, but readers get the event when it is due: `after` seconds or a `timedelta`, or `at` a
        `datetime`. The acknowledgement is that of its timer.

        The timer fires exactly once and never early, unless it was cancelled or replaced before. It replaces a
        waiting timer with the same topic and `name`.
        """
    def send_later(
        self,
        topic: str,
        body: _Data,
        *,
        after: _Delay | None = None,
        at: datetime | None = None,
        name: _Data | None = None,
        attributes: _Attributes | None = None,
        priority: int = 0,
        timestamp_ns: int | None = None,
    ) -> int:
        """Like `publish_later`, but it doesn't wait for the acknowledgement. Returns the sequence."""
    def cancel(self, topic: str, name: _Data) -> int:
        """Like `send`, for an event that cancels the timer with this name. It is no error if there is none.
        `Cluster.cancel_timer` also says whether that was in time.
        """
    def put(self, table: str, key: _Data, value: _Data, *, expire: _Delay | datetime | None = None) -> int:
        """Like `send`, for an event that puts a row into a table. `expire` is as for `Table.put`."""
    def delete(self, table: str, key: _Data) -> int:
        """Like `send`, for an event that deletes a row."""
    def send_many(self, topic: str, bodies: Iterable[_Data]) -> int:
        """Sends an event for each body, and returns their number. For a list or a tuple, this is faster than
        `send`, and otherwise like it.

        After an error, `next_sequence` shows how many were sent before it, until the publisher is closed.
        """
    def flush(self) -> None:
        """Waits until every event that was sent before this call is durable."""
    def close(self) -> None:
        """Waits until every event is durable, and closes the publisher, also after an error. To try again
        instead, call `flush` before.
        """
    @property
    def uses_shared_memory(self) -> bool:
        """Whether the connection to the leader uses shared memory. False: it uses TCP, or there is none."""
    @property
    def next_sequence(self) -> int:
        """The sequence of the next event. Those before it are written when the publisher is opened."""
    def __enter__(self) -> Self: ...
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...
    # For the package itself.
    def _start_publish(
        self,
        calls: _AsyncCalls,
        topic: str,
        body: _Data,
        attributes: _Attributes | None,
        priority: int,
        timestamp_ns: int | None,
    ) -> _AsyncCall[Ack] | None: ...
    def _start_wait_for_space(self, calls: _AsyncCalls) -> _AsyncCall[object]: ...
    def _send_list(self, topic: str, bodies: Iterable[_Data]) -> int: ...

@final
class Caller:
    """Publishes requests, and gets the replies of the service that runs in the nodes. For any number of threads.

    The service applies each call once, also if a node fails meanwhile. `Rejected`, `ReplyForgotten` and `IdReused`
    concern only one call. A `with` block waits at its end until all calls are answered.
    """
    def call(
        self,
        topic: str,
        body: _Data,
        *,
        attributes: _Attributes | None = None,
        priority: int = 0,
        timestamp_ns: int | None = None,
    ) -> Reply:
        """Sends a call, and waits for its reply. With the attribute `tercet.id`, a repetition gets the same reply.

        After `NotAcknowledged`, the service may still apply the call, so repeat it only with an id.
        """
    async def call_async(
        self,
        topic: str,
        body: _Data,
        *,
        attributes: _Attributes | None = None,
        priority: int = 0,
        timestamp_ns: int | None = None,
    ) -> Reply:
        """Like `call`, in an event loop. Calls keep the order in which they begin.

        If the task is cancelled, the service may still apply the call.
        """
    def send(
        self,
        topic: str,
        body: _Data,
        *,
        attributes: _Attributes | None = None,
        priority: int = 0,
        timestamp_ns: int | None = None,
    ) -> int:
        """Sends a call without waiting for its reply, and returns its sequence. `poll` returns the reply.

        Waits while too many calls have no reply.
        """
    def poll(self, timeout: float | None = None) -> Reply | None:
        """The reply to the oldest call of `send`, or its exception. `None`: no such call is left, or its reply has
        not arrived within `timeout` seconds.
        """
    def close(self) -> None:
        """Waits until every call is answered, and closes the caller, also after an error."""
    @property
    def in_flight(self) -> int:
        """The calls of `send` whose results `poll` has not returned yet."""
    @property
    def uses_shared_memory(self) -> bool:
        """Whether the connection to the leader uses shared memory. False: it uses TCP, or there is none."""
    def __enter__(self) -> Self: ...
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...
    # For the package itself.
    def _start_call(
        self,
        calls: _AsyncCalls,
        topic: str,
        body: _Data,
        attributes: _Attributes | None,
        priority: int,
        timestamp_ns: int | None,
    ) -> _AsyncCall[Reply] | None: ...
    def _start_wait_for_space(self, calls: _AsyncCalls) -> _AsyncCall[object]: ...

@final
class Subscriber(Iterator[Event], AsyncIterator[Event]):
    """Reads events in order: an iterator, for one thread at a time.

    If a node fails, it continues at the next one, leaves nothing out and repeats nothing.
    """
    def next(self, timeout: float | None = None) -> Event | None:
        """The next event. `None`: none has arrived within `timeout` seconds, or the iteration is over. Without a
        timeout, it waits for ever.
        """
    def to_arrow(self) -> pyarrow.Table:
        """All events until the end as a `pyarrow.Table`, for example for pandas and polars. Needs an end,
        and the package pyarrow.

        It has the columns `offset`, `topic`, `body`, `producer`, `sequence`, `priority`, `timestamp`,
        `written` and `attributes`. After an error, subscribe again.
        """
    @property
    def uses_shared_memory(self) -> bool:
        """Whether the connection to its node uses shared memory. False: it uses TCP, or there is none."""
    @property
    def position(self) -> str:
        """Where the next event is. Store this text, and pass it as `start` to continue there later."""
    @property
    def is_start_deleted(self) -> bool:
        """Always `False`: a start whose events are deleted raises `NotFound`."""
    def stop(self) -> None:
        """Ends the current loop or call, or the next one. For any thread, and for signal handlers."""
    def __next__(self) -> Event: ...
    def __anext__(self) -> Coroutine[Any, Any, Event]: ...
    # For the package itself.
    def _find_next(self) -> Event | None: ...
    def _arm(self) -> bool: ...
    def _copy_descriptor(self) -> int: ...
    def _read_columns(self) -> tuple[bool, tuple[int, int, list[object]]]: ...

@final
class Outputs:
    """The events that a consumer publishes for one event. They are written together with its position, or not at
    all. If a call raises an exception, the attempt fails and stores nothing, even if you catch the exception.
    """
    @property
    def is_takeover(self) -> bool:
        """Whether other programs may have handled events since the last one that this program has finished, or
        before its first one. Then read the state that you keep in memory again.
        """
    def send(
        self,
        topic: str,
        body: _Data,
        *,
        attributes: _Attributes | None = None,
        priority: int = 0,
        timestamp_ns: int | None = None,
    ) -> None:
        """Adds an event. All outputs of an event together have at most 1024 events and 1 MiB. The arguments are
        those of `Publisher.send`.
        """
    def get(self, table: str, key: _Data) -> bytes | None:
        """The value of a key in the consumer's `state`, or `None`. It includes all earlier puts, but not those of
        failed attempts. Only the first use of a key waits for the cluster.

        If the cluster doesn't answer, the attempt stores nothing and doesn't count, even if you catch the error.
        """
    def send_later(
        self,
        topic: str,
        body: _Data,
        *,
        after: _Delay | None = None,
        at: datetime | None = None,
        name: _Data | None = None,
        attributes: _Attributes | None = None,
        priority: int = 0,
        timestamp_ns: int | None = None,
    ) -> None:
        """Adds an event that readers get when it is due. Its timer is set together with the other outputs. The
        arguments are those of `Publisher.publish_later`.
        """
    def cancel(self, topic: str, name: _Data) -> None:
        """Cancels the timer with this name. It may have fired after the event that the program handles, so the
        handler of the delayed event must check its state.
        """
    def put(self, table: str, key: _Data, value: _Data, *, expire: _Delay | datetime | None = None) -> None:
        """Adds an event that puts a row into a table. `expire` is as for `Table.put`, and not for the `state`."""
    def delete(self, table: str, key: _Data) -> None:
        """Adds an event that deletes a row."""
    def _note_failed_call(self, error: Exception) -> None: ...

@final
class Consumer(Iterator[Event], AsyncIterator[Event]):
    """Reads events, and continues where it stopped: the cluster stores its position. For one thread at a time.

    `run` calls a function for each event, and writes its results exactly once. As an iterator, the consumer
    marks an event as done when the next one is taken, or when its `with` block ends without an exception.
    To get the event again, call `give_back`, or let an exception leave that block.
    """
    def run(self, handler: Callable[[Event, Outputs], object]) -> None:
        """Calls `handler(event, outputs)` for each event, until `stop` or an exception such as
        `KeyboardInterrupt` ends it.

        What the handler sends to `outputs` is written together with the position, so the log has the results
        of exactly one attempt. If the handler raises an `Exception`, it is called again later. After several
        attempts, the event goes to the topic "NAME.dead-letter", and after `tercet.Reject` at once.
        `KeyboardInterrupt` and `SystemExit` end `run`, and the attempt doesn't count. Other programs can then
        take over, until the next call.
        """
    def run_batch(
        self, handler: Callable[[list[tuple[Event, Outputs]]], object], size: int = 100, wait: float = 0.05
    ) -> None:
        """Like `run`, but `handler(batch)` gets a list of up to `size` pairs of an event and its outputs. After
        the first event, it waits at most `wait` seconds for more. No event is done before the handler returns.

        The outputs of each event are written with its own position. So no output is doubled, but after a crash,
        only a part of a batch may come again. After an `Exception`, it comes once more and then in halves, so
        only the bad event becomes a dead letter. With a `state`, use the outputs in the order of the events.
        """
    def run_async(self, handler: Callable[[Event, Outputs], object]) -> Coroutine[Any, Any, None]:
        """Like `run`, in an event loop: the handler can be a coroutine function, and other tasks run while it
        waits.
        """
    def next(self, timeout: float | None = None) -> Event | None:
        """The next event. Marks the one before it as done. `None`: none has arrived within `timeout` seconds, or
        the program has called `stop`. Without a timeout, it waits for ever.
        """
    def begin(self, timeout: float | None = None) -> tuple[Event, Outputs] | None:
        """Begins an attempt to process the next event, and returns the event and its empty outputs. For programs
        with a loop of their own instead of `run`.

        End the attempt with `commit` or `fail`. `None`: no attempt could begin within `timeout` seconds, or
        the program has called `stop`.
        """
    def commit(self, outputs: Outputs) -> None:
        """The event is done. Its outputs are written with the new position, or not at all. Doesn't wait for
        this: `flush` does.
        """
    def fail(self, error: BaseException | str) -> None:
        """The attempt has failed, and its outputs are dropped. The event comes again later. After
        `tercet.Reject`, it is a dead letter.
        """
    @property
    def uses_shared_memory(self) -> bool:
        """Whether the connection for its events uses shared memory. False: it uses TCP, or there is none."""
    def flush(self) -> None:
        """Marks the last event as done, and waits until the position and all outputs are stored."""
    def give_back(self) -> None:
        """The current event isn't done, and comes again: at the next call, or at the next start. It doesn't count
        as a failed attempt. Call it before you leave a loop without handling the event.
        """
    def close(self) -> None:
        """Stores the position, for at most a second, and lets other programs continue. The current event isn't
        done: for that, call `flush` before.
        """
    def stop(self) -> None:
        """Ends the current loop or call, or the next one. For any thread, and for signal handlers."""
    def __next__(self) -> Event: ...
    def __anext__(self) -> Coroutine[Any, Any, Event]: ...
    def __enter__(self) -> Self: ...
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...
    # For the package itself.
    def _find_next(self) -> Event | None: ...
    def _arm(self) -> bool: ...
    def _copy_descriptor(self) -> int: ...
    def _find_attempt(self) -> tuple[Event, Outputs] | None: ...
    def _wait_for_attempt(self) -> tuple[Event, Outputs] | None: ...
    def _wait_for_batch(self, size: int, wait: float) -> list[tuple[Event, Outputs]] | None: ...
    def _check_idle(self) -> None: ...
    def _start_run(self) -> None: ...
    def _end_attempt(self, outputs: Outputs, error: BaseException | None) -> None: ...
    def _end_run(self, error: BaseException | None) -> None: ...

@final
class Table:
    """The last value of each key, kept by the cluster. Open it once, and keep it: any number of threads can use it,
    and a forked child opens its own connections.

    A key has 1 to 1,024 bytes. If a write raises `NotAcknowledged`, the row may be stored or not, so read it
    again. After any other `Error`, it is not stored.
    """
    @property
    def name(self) -> str:
        """Its name, which is the topic of its events."""
    def get(self, key: _Data, *, offset: int | None = None) -> Row | None:
        """The row with this key, or `None`. It includes everything that was acknowledged before this call.

        With `offset`, it only has to include that event. Any node can answer that, also without a leader.
        """
    def put(
        self,
        key: _Data,
        value: _Data,
        *,
        if_offset: int = ...,
        if_absent: bool = False,
        if_row: Row | None = ...,
        expire: _Delay | datetime | None = None,
    ) -> int:
        """Stores a row, and returns its offset when it is durable. For many rows, `Publisher.put` is faster.

        With `if_row`, the key must still have this result of `get`, which can be `None`. With `if_offset`, the
        key's row must have exactly this offset. With `if_absent`, the key must have no row. Otherwise this stores
        nothing, and raises `Conflict`.

        With `expire`, the cluster deletes the row after these seconds or this `timedelta`, or at this `datetime`. A
        later put replaces that time, or removes it.
        """
    def lock(self, key: _Data, *, expire: _Delay = 10.0, wait: _Delay | None = None) -> Lock:
        """Takes the lock with this key, and waits until it is free. After `wait` seconds, it raises `Conflict`.

        The lock is a row that expires after `expire` seconds, and that a thread renews. So it ends with its
        program, and survives an outage of about half of that time.
        """
    def delete(self, key: _Data, *, if_offset: int = ..., if_row: Row | None = ...) -> int:
        """Deletes a row, and returns the offset of that event. It is no error if the key has no row.

        `if_row` and `if_offset` are conditions as for `put`.
        """
    def delete_prefix(self, prefix: _Data) -> int:
        """Deletes the rows whose keys begin with `prefix`, which must not be empty, and returns their number.

        The rows go one after the other. After an error, call it again for the others.
        """
    def clear(self) -> int:
        """Like `delete_prefix`, for all rows."""
    def list(self, prefix: _Data = "") -> builtins.list[Row]:
        """All rows whose keys begin with `prefix`, ordered by key. They are exactly the table at one offset, and
        include everything that was acknowledged before this call.
        """
    def watch(self, prefix: _Data = "") -> Watcher:
        """Reads the same rows as `list`. The watcher returns them, then a mark, and then each later change."""
    async def get_async(self, key: _Data, *, offset: int | None = None) -> Row | None:
        """Like `get`, in an event loop."""
    async def put_async(
        self,
        key: _Data,
        value: _Data,
        *,
        if_offset: int = ...,
        if_absent: bool = False,
        if_row: Row | None = ...,
        expire: _Delay | datetime | None = None,
    ) -> int:
        """Like `put`, in an event loop. If the task is cancelled, the row may be stored or not."""
    async def delete_async(self, key: _Data, *, if_offset: int = ..., if_row: Row | None = ...) -> int:
        """Like `delete`, in an event loop. If the task is cancelled, the row may be deleted or not."""
    def _start_get(self, calls: _AsyncCalls, key: _Data, offset: int | None) -> _AsyncCall[Row | None]: ...
    def _start_put(
        self,
        calls: _AsyncCalls,
        key: _Data,
        value: _Data,
        *,
        if_offset: int = ...,
        if_absent: bool = False,
        if_row: Row | None = ...,
        expire: _Delay | datetime | None = None,
    ) -> _AsyncCall[int]: ...
    def _start_delete(
        self, calls: _AsyncCalls, key: _Data, *, if_offset: int = ..., if_row: Row | None = ...
    ) -> _AsyncCall[int]: ...

@final
class Row:
    """A key and its last value."""
    @property
    def key(self) -> bytes:
        """Its key."""
    @property
    def value(self) -> bytes:
        """Its value."""
    @property
    def offset(self) -> int:
        """The offset of the event that has put it. This is the row's version."""
    @property
    def expires_in(self) -> float | None:
        """The seconds until it expires, as of the read. `None`: it doesn't expire."""

@final
class Watcher(Iterator[Change], AsyncIterator[Change]):
    """Follows a table: an iterator of changes, for one thread at a time.

    It leaves nothing out. After `NotFound`, retention has deleted changes: forget all rows, and watch again.
    """
    def next(self, timeout: float | None = None) -> Change | None:
        """The next change. `None`: none has arrived within `timeout` seconds, or the program has called `stop`.
        Without a timeout, it waits for ever.
        """
    def stop(self) -> None:
        """Ends the current loop or call, or the next one. For any thread, and for signal handlers."""
    def __next__(self) -> Change: ...
    def __anext__(self) -> Coroutine[Any, Any, Change]: ...
    # For the package itself.
    def _find_next(self) -> Change | None: ...
    def _arm(self) -> bool: ...
    def _copy_descriptor(self) -> int: ...

@final
class Change:
    """A watcher returns all rows as "put", then the mark "caught_up" once, and then each "put" and "delete"."""
    @property
    def kind(self) -> Literal["put", "delete", "caught_up"]:
        """One of "put", "delete" and "caught_up"."""
    @property
    def key(self) -> bytes:
        """The key of the row. Empty for the mark."""
    @property
    def value(self) -> bytes:
        """The new value. Empty for a delete and for the mark."""
    @property
    def offset(self) -> int:
        """The offset of the event. For the mark: the last event that the rows include, or 0."""
    @property
    def expires_in(self) -> float | None:
        """For a put that expires: the seconds that are left, or for a later change those from its event on."""
    @property
    def is_expiry(self) -> bool:
        """Whether the cluster has written this delete, because its row was due."""

@final
class Transaction:
    """Up to 16 conditions and 1024 writes, which `Cluster.commit` stores together or not at all. Nothing is sent
    before that call. If a method of the transaction has raised an exception, `commit` raises `BadInput`.

    With an `id`, the transaction is safe to repeat, and other writes raise `IdReused`. If the writes depend on
    what the program has read, name the request in `input`. A repetition must then share only that.
    """
    def __new__(cls, *, id: _Data | None = None, input: _Data | None = None) -> Self: ...
    def require(self, table: str, key: _Data, version: Row | SupportsIndex | None) -> None:
        """Adds a condition: the key must still have this result of `Table.get`, or a row with this offset. With
        `None`, the key must have no row.
        """
    def send(
        self,
        topic: str,
        body: _Data,
        *,
        attributes: _Attributes | None = None,
        priority: int = 0,
        timestamp_ns: int | None = None,
    ) -> None:
        """Adds an event. The arguments are those of `Publisher.send`."""
    def send_later(
        self,
        topic: str,
        body: _Data,
        *,
        after: _Delay | None = None,
        at: datetime | None = None,
        name: _Data | None = None,
        attributes: _Attributes | None = None,
        priority: int = 0,
        timestamp_ns: int | None = None,
    ) -> None:
        """Adds an event that readers get when it is due. The arguments are those of `Publisher.publish_later`."""
    def cancel(self, topic: str, name: _Data) -> None:
        """Cancels the timer with this name. It is no error if the timer has fired already."""
    def put(self, table: str, key: _Data, value: _Data, *, expire: _Delay | datetime | None = None) -> None:
        """Puts a row into a table. `expire` is as for `Table.put`."""
    def delete(self, table: str, key: _Data) -> None:
        """Deletes a row. It is no error if the key has no row."""
    def _note_failed_call(self, error: Exception) -> None: ...

@final
class Committed:
    """The cluster has written a transaction durably."""
    @property
    def offset(self) -> int:
        """The offset of the first write. The other writes follow without a gap."""
    @property
    def is_duplicate(self) -> bool:
        """The id was known, so nothing was written, and `offset` is that of the original."""

@final
class Timer:
    """A delayed event that waits."""
    @property
    def topic(self) -> str:
        """The topic of the event."""
    @property
    def name(self) -> bytes:
        """A timer without a name has one that begins with "~"."""
    @property
    def body(self) -> bytes:
        """The body of the event."""
    @property
    def due_in(self) -> float:
        """The seconds that were left when it was read."""
    @property
    def offset(self) -> int:
        """The offset of the event that has set the timer."""
    @property
    def key(self) -> bytes:
        """The attribute "key" of the event. Empty: it has none."""

@final
class Lock:
    """A lock that this program holds. A thread renews it, also while Python is busy. For any number of threads.

    A `with` block releases it at its end, and raises `Conflict` if it was lost before. Without `with`, keep the
    object: Python releases a lock to which nothing refers.
    """
    @property
    def token(self) -> int:
        """The fencing token: each later holder has a higher one. A frozen program can continue after its lock has
        expired. So pass the token to whatever the lock protects, and refuse lower ones there.
        """
    @property
    def is_held(self) -> bool:
        """Whether this program still has the lock. It turns false before the lock can have expired, and stays so.
        It doesn't ask the cluster, so check it before each step of the work.
        """
    def wait_until_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock is lost or released. `False`: it is still held after `timeout` seconds."""
    def release(self) -> None:
        """Lets the next program have the lock. Raises `Conflict` if it was lost before, because another program may
        then have worked at the same time.
        """
    def __enter__(self) -> Self: ...
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...

@final
class TableStatus:
    """The size of a table."""
    @property
    def name(self) -> str:
        """Its name."""
    @property
    def rows(self) -> int:
        """The number of its rows."""
    @property
    def bytes(self) -> int:
        """Its part of the setting `tables.bytes_max`."""

@final
class ConsumerStatus:
    """A consumer that the cluster knows, and how far it is behind."""
    @property
    def name(self) -> str:
        """Its name."""
    @property
    def position(self) -> int | None:
        """The offset of the first event that isn't done. `None`: it has never stored one."""
    @property
    def events_behind(self) -> int:
        """Number of events from there to the end of the log, whatever their topics."""
    @property
    def time_behind(self) -> timedelta | None:
        """Time since the event at `position` was written. `None`: that event can't be read."""
    @property
    def time_waiting(self) -> timedelta | None:
        """Time since the oldest event of its own topics was written that it still has to handle. Zero: no event
        waits. `None`: not known.
        """
    @property
    def attempts(self) -> int:
        """The failed attempts at the event at `position`."""
    @property
    def is_shared(self) -> bool:
        """It is a shared consumer. Then each value is that of its worst partition."""

@final
class NodeStatus:
    """A node's report of itself and the cluster."""
    @property
    def node_id(self) -> int:
        """The node."""
    @property
    def role(self) -> str:
        """One of "leader", "follower", "candidate" and "learner"."""
    @property
    def leader_id(self) -> int | None:
        """The leader that it knows."""
    @property
    def term(self) -> int:
        """Its term."""
    @property
    def commit_index(self) -> int:
        """Index of the last entry that it knows to be committed."""
    @property
    def last_offset(self) -> int | None:
        """Newest committed event."""

@final
class _AsyncCall(Generic[_Result_co]):
    """A call that has started."""
    @property
    def id(self) -> int:
        """Its number among the calls of its loop."""
    def cancel(self) -> bool:
        """Ends the call's wait soon, as Ctrl-C would. True: until its end, it may still send a request."""

@final
class _AsyncCalls:
    """The calls of one event loop."""
    def fileno(self) -> int:
        """The descriptor that is readable while `take` has something to do."""
    def take(self) -> list[tuple[int, object]]:
        """The id of each finished call, with its result or its exception."""
