"""Acts as an init process when a command runs as PID 1 in a container.

Orphaned processes become children of PID 1, and remain zombies until it reaps them. A program that supervises a command
cannot reap all children, because that would consume the exit status that it is waiting for.
"""

import sys

from coord._platform.posix import os, signal
from coord._platform.signals import available

#: Signals that PID 1 forwards to the program.
_FORWARDED = available("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGALRM", "SIGCONT", "SIGWINCH")


def fork_if_pid_1() -> None:
    """Continue in a forked child if this process is PID 1. Call this before starting any thread.

    PID 1 then forwards signals to the child, reaps orphans, and exits when the child does.
    """
    if os.getpid() != 1:
        return
    sys.stdout.flush()
    sys.stderr.flush()
    # Block the signals until the handlers are installed, because the kernel discards unhandled signals to PID 1.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, _FORWARDED)
    child = os.fork()
    if child:
        for number in _FORWARDED:
            signal.signal(number, lambda number, frame: os.kill(child, number))
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
    if child:
        _wait_for_all(child)


def _wait_for_all(child: int) -> None:
    while True:
        ended, status = os.wait()
        if ended == child:
            code = os.waitstatus_to_exitcode(status)
            os._exit(128 - code if code < 0 else code)
