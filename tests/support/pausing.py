"""Have a process of the tests stand still, as one whose machine is paused."""

from __future__ import annotations

import os
import signal


def stand_still(pid: int) -> None:
    """SIGSTOP to a child, until SIGCONT. On return none of its threads runs: on a busy machine they go on for a while
    after the signal was sent, and may answer what was asked after it."""
    os.kill(pid, signal.SIGSTOP)
    # Also if it has just died; whoever started it is to hear of that.
    os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
