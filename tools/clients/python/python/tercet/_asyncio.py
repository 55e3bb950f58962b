"""Clients in an event loop. They need no thread: the loop waits for the client's descriptor."""

import asyncio
import contextlib
import inspect
import os
from collections.abc import Callable

from . import BadInput, Change, Consumer, Event, Outputs, Subscriber, Watcher
from ._loops import check_result, check_run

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


async def find_next(client: _Client) -> Event | Change:
    """The next event or change of `async for`."""
    while (event := client._find_next()) is None:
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
        consumer._end_run(None)
    except BaseException as error:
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
    consumer._end_attempt(outputs, failure)
