"""Reads from Linux's /proc how processes are related. Each function raises OSError if it cannot read a process."""

import signal
import sys
from typing import NamedTuple

from coord._platform.files import read_bytes


class Process(NamedTuple):
    name: bytes
    parent: int
    session: int
    #: POSIX requires a shell with job control to ignore SIGTSTP. A shell that runs a script does not.
    is_interactive_shell: bool


def read(pid: int) -> Process:
    if sys.platform == "win32":
        raise FileNotFoundError("Windows has no /proc")
    head, _, tail = read_bytes(f"/proc/{pid}/stat").rpartition(b")")
    fields = tail.split()
    parent, session, terminal, ignored = (int(fields[index]) for index in (1, 3, 4, 30))
    return Process(head.partition(b"(")[2], parent, session, bool(terminal and ignored >> (signal.SIGTSTP - 1) & 1))


def first_child(pid: int) -> int:
    """Return the ID of the earliest child that the main thread of the process `pid` still has, or 0."""
    children = read_bytes(f"/proc/{pid}/task/{pid}/children").split()
    return int(children[0]) if children else 0
