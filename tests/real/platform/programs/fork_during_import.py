"""Forks while coord imports process pools on the thread of a leader hook.

Argument: "slow" for an import that takes longer than a fork waits for other locks, "interrupted" for such an import
with a signal during the fork's wait, or "deadlocked" for an import that continues only after the fork.
"""

import multiprocessing.connection  # noqa: F401  # coord imports process pools only if multiprocessing is in use
import os
import signal
import sys
import threading
import time
from importlib.machinery import PathFinder

import coord
from coord._platform import forks

is_deadlocked = sys.argv[1] == "deadlocked"
importing = threading.Event()
forking = threading.Event()
forked = threading.Event()


class ColdDisk:
    """Delays a module's code. A delay in `find_spec` would hold Python's global import lock, which blocks any fork."""

    def find_spec(self, name, path=None, target=None):
        if name != "concurrent.futures.process":
            return None
        spec = PathFinder.find_spec(name, path)
        execute = spec.loader.exec_module

        def exec_module(module):
            importing.set()
            if is_deadlocked:
                forked.wait()
            else:
                forking.wait()
                time.sleep(forks._LOCK_WAIT_SECONDS)
                if sys.argv[1] == "interrupted":
                    signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
                time.sleep(forks._LOCK_WAIT_SECONDS)
            execute(module)

        spec.loader.exec_module = exec_module
        return spec


forks._IMPORT_STALL_SECONDS = 0.2 if is_deadlocked else 60
signal.signal(signal.SIGUSR1, signal.default_int_handler)
sys.meta_path.insert(0, ColdDisk())
with coord.from_env() as here:
    here.on_leader(lambda leadership: leadership.stopping.wait())
    importing.wait()
    os.register_at_fork(before=forking.set)  # the newest hook runs first
    if os.fork() == 0:
        if not is_deadlocked:
            signal.alarm(30)
            from concurrent.futures import ProcessPoolExecutor  # noqa: F401

            print("the child has imported the module", flush=True)
        os._exit(0)
    forked.set()
    os.wait()
    if is_deadlocked:
        print("the fork has returned")
