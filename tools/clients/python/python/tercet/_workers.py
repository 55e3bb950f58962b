"""The end of a forked worker of `multiprocessing`, which frees no global objects.

Such a worker ends with `os._exit`, so that function is wrapped in it. Python 3.11 has no other hook: it skips
`atexit`, and runs its finalizers while threads of the program still work.
"""

from __future__ import annotations

import os
import sys
import weakref

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import NoReturn

    from . import Consumer

# By process, because a child inherits those of its parent.
_consumers: dict[int, weakref.WeakSet[Consumer]] = {}


def prepare_end(finish: Callable[[list[Consumer]], None], consumer: Consumer | None) -> None:
    """If this process ends as a worker, it calls `finish` once, with the consumers that still exist."""
    if not _is_worker():
        return
    new: weakref.WeakSet[Consumer] = weakref.WeakSet()
    own = _consumers.setdefault(os.getpid(), new)
    if consumer is not None:
        own.add(consumer)
    if own is new:
        _call_before_exit(lambda: finish(list(own)))


def _is_worker() -> bool:
    module = sys.modules.get("multiprocessing.process")
    try:
        # The second case is a worker that still imports the main module.
        return module is not None and bool(module.parent_process() or module.current_process()._inheriting)
    except (AttributeError, NameError):
        return False


def _call_before_exit(function: Callable[[], None]) -> None:
    process = os.getpid()
    exit_now = os._exit

    def exit_later(status: int) -> NoReturn:
        try:
            # If the program itself calls `os._exit`, it doesn't want to wait.
            caller = sys._getframe(1).f_globals["__name__"]
            if process == os.getpid() and caller in ("multiprocessing.popen_fork", "multiprocessing.forkserver"):
                function()
        finally:
            exit_now(status)

    os._exit = exit_later
