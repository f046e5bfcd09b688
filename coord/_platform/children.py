"""Checks whether starting a subprocess would affect the application, for example by sending it a SIGCHLD.

A detached process is started through a shell that exits immediately. For that moment the shell is a child of this
process, and afterwards the nearest subreaper or PID 1 adopts the detached process. Both steps must stay invisible.
"""

from coord._platform import forks
from coord._platform.files import read_bytes
from coord._platform.interrupts import reraise_interrupt
from coord._platform.posix import os, signal

_PR_GET_CHILD_SUBREAPER = 37


def why_noticeable() -> str:
    """Return the reason why starting a detached process could affect the application, or "" if it is safe."""
    try:
        if _is_subreaper():
            return "this process is a subreaper, so it would adopt the helper process"
        # As in a container whose command is gunicorn or Celery. An init process has a process group of its own.
        if os.getpgid(1) == os.getpgrp():
            return "PID 1 is part of this application and would adopt the helper process (try docker run --init)"
        if _receives_sigchld():
            return "this process handles SIGCHLD"
        if _has_children():
            return "this process has child processes and may be waiting for them"
    except (OSError, ImportError, AttributeError) as error:
        reraise_interrupt(error)
        return f"coord cannot check on this system whether the application would notice a helper process ({error})"
    return ""


def _is_subreaper() -> bool:
    with forks.importing("ctypes"):
        import ctypes  # optional in some Python builds

    flag, unused = ctypes.c_int(), ctypes.c_ulong()
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_GET_CHILD_SUBREAPER, ctypes.byref(flag), unused, unused, unused):
        raise OSError(ctypes.get_errno(), "prctl failed")
    return bool(flag.value)


def _receives_sigchld() -> bool:
    """Return whether this process handles or blocks SIGCHLD.

    This asks the kernel, which also knows about handlers installed by C code. A blocked signal counts because it may be
    read with sigwait or signalfd.
    """
    lines = read_bytes("/proc/self/status").split(b"\n")
    masks = [int(line.split()[1], 16) for line in lines if line.startswith((b"SigCgt:", b"SigBlk:"))]
    return any(mask >> (signal.SIGCHLD - 1) & 1 for mask in masks)


def _has_children() -> bool:
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)  # reaps nothing
    except ChildProcessError:
        return False
    return True
