"""Forks while a thread holds a guard, as the background loop does. The thread imports before it releases the guard."""

import os
import threading

from coord._platform import forks

forks._LOCK_WAIT_SECONDS = 30
forks.install_hooks()
guard = forks.ForkGuard()
holding = threading.Event()
awaited = threading.Event()
finished = threading.Event()


class ObservedLock:
    """Reports when the fork starts to wait for the guard."""

    def __init__(self, lock):
        self.release = lock.release
        self._lock = lock

    def acquire(self, **options):
        awaited.set()
        return self._lock.acquire(**options)


def work(lock):
    with lock:
        holding.set()
        awaited.wait()
        with forks.importing():
            finished.set()


threading.Thread(target=work, args=[guard.lock]).start()
holding.wait()
guard.lock = ObservedLock(guard.lock)
if os.fork() == 0:
    print("the thread had finished" if finished.is_set() else "the thread was blocked", flush=True)
    os._exit(0)
os.wait()
