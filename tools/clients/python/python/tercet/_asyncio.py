"""Clients in an event loop. They need no thread: the loop waits for the client's descriptor."""

import asyncio
import inspect
from collections.abc import Callable

from . import BadInput, Consumer, Event, Outputs, Subscriber
from ._loops import check_result

_awaited: set[int] = set()


async def _wait(client: Subscriber | Consumer) -> None:
    """Waits until the client can have something."""
    if client._arm():
        await asyncio.sleep(0)
        return
    descriptor = client._fileno()
    if descriptor in _awaited:
        # The event loop would forget the first task.
        raise BadInput("another task waits for this client: each task needs its own")
    ready = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.add_reader(descriptor, ready.set)
    _awaited.add(descriptor)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(descriptor)
        _awaited.remove(descriptor)


async def find_next(client: Subscriber | Consumer) -> Event:
    """The next event of `async for`."""
    while (event := client._find_next()) is None:
        await _wait(client)
    return event


async def run(consumer: Consumer, handler: Callable[[Event, Outputs], object]) -> None:
    """`Consumer.run_async`."""
    consumer._check_run(handler, False)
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
