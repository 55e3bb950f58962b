# The types that PyO3 can't derive. `backend.py` merges them into the generated stub, which has the other classes.
# ruff: noqa: F401, F821, PYI047

import builtins
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from types import TracebackType
from typing import Any, Generic, Literal, SupportsIndex, TypeAlias, TypeVar

from ._arrow import ArrowTable
from ._errors import Error

_Result_co = TypeVar("_Result_co", covariant=True)

# The types of arguments. `INPUT_TYPE` in the Rust sources names them.
_Data: TypeAlias = bytes | bytearray | memoryview | str
_Attributes: TypeAlias = Mapping[str, _Data] | Iterable[tuple[str, _Data]]
_Filter: TypeAlias = str | Iterable[str]
_Until: TypeAlias = SupportsIndex | datetime
_Start: TypeAlias = str | _Until
_Delay: TypeAlias = float | timedelta
_Expiry: TypeAlias = _Delay | datetime

# PyO3 can't annotate bases, getters and `__anext__`.
class _AsyncCall(Generic[_Result_co]): ...

class Event:
    @property
    def attributes(self) -> tuple[tuple[str, bytes], ...]: ...

class Change:
    @property
    def kind(self) -> Literal["put", "delete", "caught_up"]: ...

class Subscriber(Iterator[Event], AsyncIterator[Event]):
    def __anext__(self, /) -> Coroutine[Any, Any, Event]: ...

class Consumer(Iterator[Event], AsyncIterator[Event]):
    def __anext__(self, /) -> Coroutine[Any, Any, Event]: ...

class _ConsumerLoop(Iterator[Event], AsyncIterator[Event]):
    def __anext__(self, /) -> Coroutine[Any, Any, Event]: ...

class Watcher(Iterator[Change], AsyncIterator[Change]):
    def __anext__(self, /) -> Coroutine[Any, Any, Change]: ...

# These methods take `**options`, because `None` differs from a missing argument.
class Table:
    async def put_async(
        self,
        /,
        key: _Data,
        value: _Data,
        *,
        if_offset: int = ...,
        if_absent: bool = False,
        if_row: Row | None = ...,
        expire: _Expiry | None = None,
    ) -> int: ...
    async def delete_async(self, /, key: _Data, *, if_offset: int = ..., if_row: Row | None = ...) -> int: ...
