"""Interrupts each kind of mutex with real signals, and prints how many mutexes stayed locked."""

import signal

from coord._platform.mutexes import new_lock, new_rlock
from coord._platform.statements import InterruptSafeCondition


def use(mutex):
    signal.setitimer(signal.ITIMER_REAL, 0.0001)
    while True:
        with mutex:
            pass


signal.signal(signal.SIGALRM, signal.default_int_handler)
leaks = 0
for create in [new_lock, new_rlock, InterruptSafeCondition] * 300:
    mutex = create()
    try:
        use(mutex)
    except KeyboardInterrupt:
        try:
            mutex.release()
            leaks += 1
        except RuntimeError:
            pass
print(leaks)
