"""The awaitable forms of calls. `src/async_calls.rs` runs them, and this file passes their results to the tasks."""

from __future__ import annotations

# Most programs have no event loop, and `asyncio` would multiply the time of the import.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, TypeVar

    from . import Ack, Caller, Cluster, Committed, Publisher, Reply, Row, Table, Transaction
    from ._asyncio import LoopCalls
    from ._tercet import _AsyncCall, _Attributes, _Data

    _Result = TypeVar("_Result")


def _find_calls() -> LoopCalls:
    from ._asyncio import find_calls

    return find_calls()


async def publish_async(
    self: Publisher,
    /,
    topic: str,
    body: _Data,
    *,
    key: _Data | None = None,
    id: _Data | None = None,
    attributes: _Attributes | None = None,
    priority: int = 0,
    timestamp_ns: int | None = None,
) -> Ack:
    """Like `publish`, in an event loop. Events keep the order in which their calls begin.

    If the task is cancelled, the event may still be stored. Don't publish it again, but call `flush`.
    """
    return await _send(self, self._start_publish, topic, body, key, id, attributes, priority, timestamp_ns)


async def call_async(
    self: Caller,
    /,
    topic: str,
    body: _Data,
    *,
    key: _Data | None = None,
    id: _Data | None = None,
    attributes: _Attributes | None = None,
    priority: int = 0,
    timestamp_ns: int | None = None,
) -> Reply:
    """Like `call`, in an event loop. Calls keep the order in which they begin.

    If the task is cancelled, the service may still apply the call.
    """
    return await _send(self, self._start_call, topic, body, key, id, attributes, priority, timestamp_ns)


async def _send(
    client: Publisher | Caller,
    start: Callable[..., _AsyncCall[_Result] | None],
    topic: str,
    body: _Data,
    key: _Data | None,
    id: _Data | None,
    attributes: _Attributes | None,
    priority: int,
    timestamp_ns: int | None,
) -> _Result:
    """Sends an event as soon as the client's window has space, and returns its result."""
    calls = _find_calls()
    # An iterator could be read only once.
    if attributes is not None and not hasattr(attributes, "items"):
        attributes = list(attributes)
    arguments = calls.native, topic, body, key, id, attributes, priority, timestamp_ns
    if calls.has_queue(client) or (call := start(*arguments)) is None:
        async with calls.queue_for(client):
            while (call := start(*arguments)) is None:
                await calls.finish(client._start_wait_for_space(calls.native))
    return await calls.finish(call)


async def get_async(self: Table, /, key: _Data, *, offset: int | None = None) -> Row | None:
    """Like `get`, in an event loop."""
    calls = _find_calls()
    return await calls.finish(self._start_get(calls.native, key, offset))


async def put_async(self: Table, /, key: _Data, value: _Data, **options: Any) -> int:
    """Like `put`, in an event loop. If the task is cancelled, the row may be stored or not."""
    calls = _find_calls()
    return await calls.finish(self._start_put(calls.native, key, value, **options))


async def delete_async(self: Table, /, key: _Data, **options: Any) -> int:
    """Like `delete`, in an event loop. If the task is cancelled, the row may be deleted or not."""
    calls = _find_calls()
    return await calls.finish(self._start_delete(calls.native, key, **options))


async def commit_async(self: Cluster, /, transaction: Transaction) -> Committed:
    """Like `commit`, in an event loop. If the task is cancelled, the transaction may be stored or not."""
    calls = _find_calls()
    return await calls.finish(self._start_commit(calls.native, transaction))
