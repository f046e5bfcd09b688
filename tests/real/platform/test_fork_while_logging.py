"""A fork waits for coord's log thread, which may hold the lock of a stream that the child needs."""

import subprocess
import sys

PROGRAM = """
import logging, os, threading
from coord._platform import forks
from coord._logs import logs

stream_lock, writing, forking = threading.Lock(), threading.Event(), threading.Event()


class Handler(logging.Handler):
    def emit(self, record):
        with stream_lock:
            writing.set()
            forking.wait()


logging.getLogger("coord").addHandler(Handler())
forks._LOCK_WAIT_SECONDS = 60.0
forks.install_hooks()
os.register_at_fork(before=forking.set)  # registered last, so it runs before coord's hook
logs.Log("coord").warning("a message")
writing.wait()
if os.fork() == 0:
    os._exit(stream_lock.locked())
raise SystemExit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


def test_a_child_does_not_inherit_a_lock_that_a_log_handler_holds():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
