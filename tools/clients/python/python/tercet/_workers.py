"""The end of a worker of `multiprocessing`, which frees no global objects and runs no exit handlers."""

from __future__ import annotations

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from multiprocessing.util import Finalize

# After the finalizers of the program, which may publish.
_PRIORITY = -1000

_finalizers: list[Finalize[None]] = []


def call_at_end(function: Callable[[], None]) -> None:
    """Calls the function once, if this process ends as a worker."""
    util = sys.modules.get("multiprocessing.util")
    if util is None or any(finalizer.still_active() for finalizer in _finalizers):
        return
    if not _finalizers:
        # A worker forgets all finalizers at its start, which can be after the import of the main module.
        util.register_after_fork(call_at_end, lambda _: call_at_end(function))
    _finalizers.append(util.Finalize(None, _call_after_threads, (function,), exitpriority=_PRIORITY))


def _call_after_threads(function: Callable[[], None]) -> None:
    """Python 3.11 runs the finalizers before it waits for the threads of the worker."""
    if sys.modules["multiprocessing"].parent_process() is None:
        return
    threading = sys.modules["threading"]
    others = [each for each in threading.enumerate() if not each.daemon and each is not threading.current_thread()]

    def join_and_call() -> None:
        for thread in others:
            thread.join()
        function()

    if others:
        # The threads of an executor end only after this finalizer.
        threading.Thread(target=join_and_call, daemon=False).start()
    else:
        function()
