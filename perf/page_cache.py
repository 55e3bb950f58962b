"""Keeps files in the page cache, as a server with enough memory does.

Some virtual machines drop most of their page cache every few seconds, and return the memory to their host. Their disk
then stalls for 100 ms or more, which hides the latency of the program under test.
"""

import contextlib
import ctypes
import mmap
import os
from collections.abc import Iterable, Iterator
from pathlib import Path

LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.mmap.restype = ctypes.c_void_p


@contextlib.contextmanager
def locking(paths: Iterable[Path]) -> Iterator[None]:
    """The files stay in memory during this block, also if they are renamed."""
    with contextlib.ExitStack() as mappings:
        for path in paths:
            # A node can rename a file at any time.
            with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
                size = ctypes.c_size_t(os.fstat(file.fileno()).st_size)
                mapped = LIBC.mmap(None, size, mmap.PROT_READ, mmap.MAP_SHARED, file.fileno(), ctypes.c_long(0))
                address = ctypes.c_void_p(mapped)
                if LIBC.mlock(address, size) != 0:
                    reason = os.strerror(ctypes.get_errno())
                    raise SystemExit(f"cannot lock {path} in memory: {reason}. Raise `ulimit -l`")
                mappings.callback(LIBC.munmap, address, size)
        yield
