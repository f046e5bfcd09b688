"""Finds the process that has locked a data directory, and tells an operator what to do if its member is silent."""

import os

from coord._consensus.storage.directory import LOCK, is_locked
from coord._host.processes import can_inspect_processes, is_paused, open_files
from coord._platform.files import read_bytes
from coord._platform.interrupts import ignoring


def recorded_pid(path: str) -> int | None:
    """Return the PID that the directory's last holder had in its own container, or None if it is unknown."""
    with ignoring(OSError, ValueError):
        return int(read_bytes(f"{path}/{LOCK}", 20))
    return None


def holder_of(path: str) -> int | None:
    """Return the PID of the process that has locked a data directory, or None if no such process is visible."""
    if not is_locked(path) or (pid := recorded_pid(path)) is None:
        return None
    if not can_inspect_processes():
        return pid
    with ignoring(OSError):
        lock = os.stat(f"{path}/{LOCK}")
        # In a container, this PID may belong to another process.
        return pid if any(os.path.samestat(lock, found) for found in open_files(pid)) else None
    return None


def paused_holder_advice(path: str) -> str:
    """Return a clause with the process and the remedy if the directory's holder is definitely paused, or else ""."""
    pid = recorded_pid(path)
    if pid is None or not is_paused(pid) or holder_of(path) != pid:
        return ""
    # A paused process does not run its handler for SIGTERM.
    return (
        f"process {pid} runs the member and is paused, so resume it with `kill -CONT {pid}` "
        f"or end it with `kill -KILL {pid}`"
    )


def holder_advice(path: str) -> str:
    """Return a clause with the process and the remedy for a silent member, or "" if no other process runs the member.

    A frozen container, a debugger and a hang cannot be told from a slow process, so their remedy has a condition.
    """
    if advice := paused_holder_advice(path):
        return advice
    pid = recorded_pid(path)
    holder = holder_of(path)
    if pid is None or holder == os.getpid() or not (holder or is_locked(path)):
        return ""
    where = "" if holder else " (possibly of another container)"
    return f"process {pid}{where} runs the member, so resume or end that process if it is paused or hangs"
