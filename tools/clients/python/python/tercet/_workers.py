"""The end of a forked worker of `multiprocessing`, which frees no global objects and runs no exit handlers."""

from __future__ import annotations

import contextlib
import os
import sys
import threading
import weakref

from ._errors import BadInput

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from . import Consumer

# After the finalizers of the program, which may use its clients.
_PRIORITY = -1000


class _End:
    """What one process does if it ends as a worker."""

    def __init__(self, finish: Callable[[], None]) -> None:
        self.finish = finish
        self.process = os.getpid()
        self.consumers: weakref.WeakSet[Consumer] = weakref.WeakSet()
        self.once = threading.Lock()

    def register(self) -> None:
        util = sys.modules["multiprocessing.util"]
        util.Finalize(None, self.begin, exitpriority=_PRIORITY)
        if util.is_exiting():
            self.begin()

    def begin(self) -> None:
        package = sys.modules["multiprocessing"]
        is_forked_worker = package.parent_process() is not None and package.get_start_method(True) != "spawn"
        if not is_forked_worker or self.process != os.getpid() or not self.once.acquire(blocking=False):
            return
        main = threading.main_thread()
        if main is threading.current_thread() and not main.is_alive():
            self.run()
        else:
            # Python 3.11 runs the finalizers before it ends executors and waits for threads.
            threading.Thread(target=self.run, daemon=False).start()

    def run(self) -> None:
        while other := _find_other_thread():
            other.join()
        for consumer in list(self.consumers):
            # A daemon thread can still use it.
            with contextlib.suppress(BadInput):
                consumer.close()
        self.finish()


def _find_other_thread() -> threading.Thread | None:
    """One that the end of the process waits for."""
    others = (thread for thread in threading.enumerate() if thread is not threading.current_thread())
    return next((thread for thread in others if not thread.daemon and thread.is_alive()), None)


_ends: dict[int, _End] = {}


def prepare_end(finish: Callable[[], None], consumer: Consumer | None) -> None:
    """If this process ends as a worker, it closes the consumer, and then calls `finish` once."""
    package = sys.modules.get("multiprocessing")
    # The attribute exists only when the import is complete.
    util = getattr(package, "util", None)
    if util is None:
        return
    new = _End(finish)
    end = _ends.setdefault(new.process, new)
    if consumer is not None:
        end.consumers.add(consumer)
    if end is new:
        # A worker forgets all finalizers at its start, which can be after the import of the main module.
        util.register_after_fork(end, _End.register)
        end.register()
