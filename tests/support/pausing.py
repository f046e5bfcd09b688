"""Pauses a process, as if its machine were suspended."""

import os
import signal


def pause(pid: int) -> None:
    """Send SIGSTOP to a child process, and wait until all its threads have stopped. SIGCONT resumes it.

    On a busy machine, threads keep running for a while after the signal, and could answer a later request.
    """
    os.kill(pid, signal.SIGSTOP)
    # Also returns if the process has just exited. WNOWAIT leaves its exit status for the code that started it.
    os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
