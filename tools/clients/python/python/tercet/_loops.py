"""Methods that run code of the program. At the end of the interpreter, a daemon thread with Rust code below it would abort."""

from __future__ import annotations

import sys
from types import AsyncGeneratorType, GeneratorType

# The module `typing` would double the time of the import.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from . import Consumer, Event, Outputs, Publisher
    from ._tercet import _Data


def send_many(self: Publisher, /, topic: str, bodies: Iterable[_Data]) -> int:
    """Sends an event for each body, and returns their number. For a list or a tuple, this is faster than
    `send`, and otherwise like it.

    After an error, `next_sequence` shows how many were sent before it, until the publisher is closed.
    """
    if isinstance(bodies, (str, bytes, bytearray)):
        raise TypeError("bodies must be a list, for example; use `send` for one event")
    if type(bodies) in (list, tuple):
        return self._send_list(topic, bodies)
    # A generator can reuse its buffer, pause, or fail. So each body is sent before the next one is taken.
    count = 0
    for body in bodies:
        self.send(topic, body)
        count += 1
    return count


def run(self: Consumer, /, handler: Callable[[Event, Outputs], object]) -> None:
    """Calls `handler(event, outputs)` for each event, until `stop` or an exception such as
    `KeyboardInterrupt` ends it.

    What the handler sends to `outputs` is written together with the position, so the log has the results
    of exactly one attempt. If the handler raises an `Exception`, it is called again later. After several
    attempts, the event goes to the topic "NAME.dead-letter", and after `tercet.Reject` at once.
    `KeyboardInterrupt` and `SystemExit` end `run`, and the attempt doesn't count. Other programs can then
    take over, until the next call.
    """
    check_run(self, handler, False)
    try:
        self._start_run()
        while (attempt := self._wait_for_attempt()) is not None:
            self._end_attempt(attempt[1], _call(handler, *attempt))
        self._end_run(None)
    except BaseException as error:
        self._end_run(error)
        raise


def run_batch(
    self: Consumer, /, handler: Callable[[list[tuple[Event, Outputs]]], object], size: int = 100, wait: float = 0.05
) -> None:
    """Like `run`, but `handler(batch)` gets a list of up to `size` pairs of an event and its outputs. After
    the first event, it waits at most `wait` seconds for more. No event is done before the handler returns.

    The outputs of each event are written with its own position. So no output is doubled, but after a crash,
    only a part of a batch may come again. After an `Exception`, it comes once more and then in halves, so
    only the bad event becomes a dead letter. With a `state`, use the outputs in the order of the events.
    """
    check_run(self, handler, True)
    try:
        self._start_run()
        while (batch := self._wait_for_batch(size, wait)) is not None:
            self._end_attempt(batch[0][1], _call(handler, batch))
        self._end_run(None)
    except BaseException as error:
        self._end_run(error)
        raise


def check_run(consumer: Consumer, handler: Callable[..., object], has_batches: bool) -> None:
    """Otherwise a mistake in the handler's parameters would make each event a dead letter."""
    # This module would slow down the import of the package.
    import inspect

    count, expected = (1, "a list of events with their outputs") if has_batches else (2, "an event and its outputs")
    try:
        if sys.version_info >= (3, 14):
            from annotationlib import Format

            # The handler's types may be imported only for a type checker.
            signature = inspect.signature(handler, annotation_format=Format.FORWARDREF)
        else:
            signature = inspect.signature(handler)
        signature.bind(*range(count))
    except ValueError:
        # Some functions in C have no signature.
        pass
    except TypeError as error:
        raise TypeError(f"a handler takes {expected}: {error}") from None
    consumer._check_idle()


def _call(handler: Callable[..., object], *arguments: object) -> Exception | None:
    """Returns why the handler has failed."""
    try:
        result = handler(*arguments)
    except Exception as error:  # noqa: BLE001 (the handler's own)
        return error
    if result is not None:
        if hasattr(result, "__await__"):
            raise TypeError("the handler is a coroutine function; use a plain function, or `run_async` without batches")
        check_result(result)
    return None


def check_result(result: object) -> None:
    """Otherwise each event would count as done, although the handler has not run."""
    if isinstance(result, (GeneratorType, AsyncGeneratorType)):
        raise TypeError("the handler is a generator; use `outputs.send` instead of `yield`")
