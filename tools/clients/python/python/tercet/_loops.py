"""Methods that run code of the program. At the end of the interpreter, a daemon thread with Rust code below it would abort."""

from __future__ import annotations

from types import AsyncGeneratorType, GeneratorType

# The module `typing` would double the time of the import.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from . import Consumer, Event, Outputs, Publisher, _Data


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
    `KeyboardInterrupt` and `SystemExit` end `run`, and the attempt doesn't count.
    """
    self._start_run(handler)
    try:
        while (attempt := self._wait_for_attempt()) is not None:
            result, failure = None, None
            try:
                result = handler(*attempt)
            except Exception as error:  # noqa: BLE001 (the handler's own)
                failure = error
            if result is not None:
                if hasattr(result, "__await__"):
                    raise TypeError("the handler is a coroutine function; use `run_async`")
                check_result(result)
            self._end_attempt(attempt[1], failure)
    except BaseException as error:
        self._end_run(error)
        raise
    self._end_run(None)


def check_result(result: object) -> None:
    """Otherwise each event would count as done, although the handler has not run."""
    if isinstance(result, (GeneratorType, AsyncGeneratorType)):
        raise TypeError("the handler is a generator; use `outputs.send` instead of `yield`")
