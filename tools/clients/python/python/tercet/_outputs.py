"""Lets `Outputs` learn of each exception of its calls, so that a commit can warn if the handler has caught one.

Python refuses some arguments before the method in Rust runs, so only a wrapper sees all exceptions.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from . import Outputs


def wrap_calls(outputs_class: type[Outputs]) -> None:
    for name in ("send", "send_later", "cancel", "get", "put", "delete"):
        setattr(outputs_class, name, _wrap(getattr(outputs_class, name)))


def _wrap(method: Callable[..., object]) -> Callable[..., object]:
    def call(self: Outputs, /, *arguments: object, **keywords: object) -> object:
        try:
            return method(self, *arguments, **keywords)
        except Exception as error:
            # The `repr` of an exception can contain a whole body.
            self._note_failed_call(f"{type(error).__name__}: {error}")
            raise

    # The module `functools` would slow down the import. `help` and `inspect` need only these attributes.
    for attribute in ("__name__", "__qualname__", "__doc__"):
        setattr(call, attribute, getattr(method, attribute))
    vars(call)["__wrapped__"] = method
    return call
