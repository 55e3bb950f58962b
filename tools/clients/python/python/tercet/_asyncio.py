"""Clients in an event loop. The loop waits for the descriptor of a reader, or for that of its finished calls."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import os
import weakref
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from typing import Any, TypeVar

from . import (
    BadInput,
    Caller,
    Change,
    Consumer,
    Event,
    Outputs,
    Publisher,
    Subscriber,
    SystemFailure,
    Watcher,
)
from ._loops import check_result, check_run
from ._tercet import _AsyncCall, _AsyncCalls

_Result = TypeVar("_Result")
_Client = Subscriber | Consumer | Watcher
_awaited: dict[_Client, tuple[asyncio.AbstractEventLoop, asyncio.Event]] = {}


async def _wait(client: _Client) -> None:
    """Waits until the client can have something."""
    if client._arm():
        await asyncio.sleep(0)
        return
    if client in _awaited:
        # Only one of them would wake.
        raise BadInput("another task waits for this client: each task needs its own")
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    with contextlib.ExitStack() as at_end:
        _awaited[client] = loop, ready
        at_end.callback(_awaited.pop, client)
        # If the program closes the client meanwhile, no other file gets the number of this copy.
        descriptor = client._copy_descriptor()
        at_end.callback(os.close, descriptor)
        loop.add_reader(descriptor, ready.set)
        at_end.callback(loop.remove_reader, descriptor)
        await ready.wait()


def wake(client: _Client) -> None:
    """Any thread has closed the client."""
    if waiting := _awaited.get(client):
        loop, ready = waiting
        # The loop may be closed too.
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(ready.set)


async def _run_in_thread(work: Callable[..., _Result], *arguments: object) -> _Result:
    """The thread holds its client, so even a cancelled task waits for it. Otherwise the task could not use or close the client."""
    future = asyncio.get_running_loop().run_in_executor(None, work, *arguments)
    try:
        return await asyncio.shield(future)
    except asyncio.CancelledError:
        with contextlib.suppress(Exception):
            await future
        raise


async def get_from_state(outputs: Outputs, table: str, key: str | bytes) -> bytes | None:
    # The thread of a read holds the outputs, so concurrent reads take turns.
    async with find_calls().queue_for(outputs):
        return outputs.get(table, key) if outputs._is_cached(key) else await _run_in_thread(outputs.get, table, key)


async def find_next(client: _Client) -> Event | Change:
    """The next event or change of `async for`."""
    while (event := client._find_next()) is None:
        if isinstance(client, Subscriber) and client._has_question():
            await _run_in_thread(client._ask_leader)
        else:
            await _wait(client)
    return event


async def run(consumer: Consumer, handler: Callable[[Event, Outputs], object]) -> None:
    """`Consumer.run_async`."""
    check_run(consumer, handler, False)
    try:
        consumer._start_run()
        while True:
            while (attempt := consumer._find_attempt()) is None:
                await _wait(consumer)
            await _handle(consumer, handler, *attempt)
    except StopAsyncIteration:
        await _run_in_thread(consumer._end_run, None)
    except (Exception, asyncio.CancelledError) as error:
        await _run_in_thread(consumer._end_run, error)
        raise
    except BaseException as error:
        # The loop ends, or the coroutine is closed, so nothing can be awaited.
        consumer._end_run(error)
        raise


async def _handle(
    consumer: Consumer, handler: Callable[[Event, Outputs], object], event: Event, outputs: Outputs
) -> None:
    result, failure = None, None
    try:
        result = handler(event, outputs)
        if inspect.isawaitable(result):
            await result
    except Exception as error:  # noqa: BLE001 (the handler's own)
        failure = error
    check_result(result)
    if consumer._may_commit_wait():
        await _run_in_thread(consumer._end_attempt, outputs, failure)
    else:
        consumer._end_attempt(outputs, failure)


@dataclass
class _Queue:
    """The tasks that wait for space in the window of one publisher, or for the same outputs."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    tasks: int = 0


class LoopCalls:
    """The unfinished calls of one event loop. Without any, this has no reference to the loop."""

    def __init__(self) -> None:
        self.native = _AsyncCalls()
        self.process = os.getpid()
        self._futures: dict[int, asyncio.Future[Any]] = {}
        self._queues: dict[Publisher | Caller | Outputs, _Queue] = {}

    def take_results(self) -> None:
        for number, result in self.native.take():
            future = self._futures.pop(number, None)
            if future is not None and not future.done():
                future.set_result(result)

    async def finish(self, call: _AsyncCall[_Result]) -> _Result:
        loop = asyncio.get_running_loop()
        future = self._futures[call.id] = loop.create_future()
        try:
            result: _Result = await future
        except asyncio.CancelledError:
            # Otherwise the call could still send its write after a later one of this task.
            if call.cancel() and call.id in self._futures:
                self._futures[call.id] = loop.create_future()
                await self._futures[call.id]
            raise
        finally:
            # A future keeps its loop alive.
            self._futures.pop(call.id, None)
        if isinstance(result, BaseException):
            call.take_error()
            raise result
        return result

    def has_queue(self, publisher: Publisher | Caller) -> bool:
        return publisher in self._queues

    @contextlib.asynccontextmanager
    async def queue_for(self, owner: Publisher | Caller | Outputs) -> AsyncIterator[None]:
        """Lets tasks continue one after the other, so that their events keep their order."""
        queue = self._queues.setdefault(owner, _Queue())
        queue.tasks += 1
        try:
            async with queue.lock:
                yield
        finally:
            queue.tasks -= 1
            if queue.tasks == 0:
                del self._queues[owner]


_calls: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, LoopCalls] = weakref.WeakKeyDictionary()


def find_calls() -> LoopCalls:
    loop = asyncio.get_running_loop()
    if (calls := _calls.get(loop)) is None:
        calls = _calls[loop] = LoopCalls()
        loop.add_reader(calls.native.fileno(), calls.take_results)
    if calls.process != os.getpid():
        raise SystemFailure("this event loop belongs to the parent process; start a new loop after a fork")
    return calls
