"""Checks whether a helper process has exited, and whether it serves while its application is blocked."""

import ctypes
import os
import shlex
import sys

from coord._backends.host import attach_address
from support.waiting import MAX_WAIT

_WRITE = f"""
import sys, coord
with coord.connect(sys.argv[1], timeout={MAX_WAIT}, registry=None) as client:
    client.config.put("from outside", True, timeout={MAX_WAIT})
"""


def gone(pid: int) -> bool:
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            return file.read().rpartition(b")")[2].split()[0] == b"Z"
    except FileNotFoundError:
        return True


def serves_while_the_gil_is_held(data_dir: str | os.PathLike[str]) -> bool:
    """Return whether another process can write through the member in `data_dir` while this process holds the GIL."""
    command = shlex.join([sys.executable, "-c", _WRITE, attach_address(os.fspath(data_dir))])
    # A function of a `PyDLL` holds the GIL until it returns, so no other thread or greenlet runs in the meantime.
    return bool(ctypes.PyDLL(None).system(os.fsencode(command)) == 0)
