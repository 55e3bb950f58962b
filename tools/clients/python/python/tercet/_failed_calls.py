"""Lets outputs and transactions learn of each exception of their calls, so that their commit stores nothing.

Python refuses some arguments before the method in Rust runs, so only a wrapper sees all exceptions.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from . import Outputs, Transaction


def wrap_methods(owner: type[Outputs | Transaction], *names: str) -> None:
    for name in names:
        setattr(owner, name, _wrap(getattr(owner, name)))


def _wrap(method: Callable[..., object]) -> Callable[..., object]:
    def call(self: Outputs | Transaction, /, *arguments: object, **keywords: object) -> object:
        try:
            return method(self, *arguments, **keywords)
        except Exception as error:
            self._note_failed_call(error)
            raise

    # The module `functools` would slow down the import. `help` and `inspect` need only these attributes.
    for attribute in ("__name__", "__qualname__", "__doc__"):
        setattr(call, attribute, getattr(method, attribute))
    vars(call)["__wrapped__"] = method
    return call
