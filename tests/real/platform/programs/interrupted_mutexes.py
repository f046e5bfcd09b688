"""Interrupts each kind of mutex with real signals, and prints how many mutexes stayed locked."""

import signal
import threading

from coord._platform.statements import InterruptSafeCondition


def use(mutex):
    signal.setitimer(signal.ITIMER_REAL, 0.0001)
    while True:
        with mutex:
            pass


signal.signal(signal.SIGALRM, signal.default_int_handler)
leaks = 0
for create in [threading.Lock, threading.RLock, InterruptSafeCondition] * 300:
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
