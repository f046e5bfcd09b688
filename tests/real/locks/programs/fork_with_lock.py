"""Forks while holding a lock. Checks that the child cannot use the lock, and that the parent keeps it."""

import os

import coord

node = coord.Node().start()
lock = node.lock("lock")
hold = lock.acquire(timeout=30)
child = os.fork()
if child == 0:
    if hold.held() or hold.remaining():
        os._exit(10)
    calls = [hold.release, hold.downgrade, lock.release, lock.acquire, lock.describe, lock.__enter__, hold.__enter__]
    for number, call in enumerate(calls):
        try:
            call()
        except coord.ForkedError:
            continue
        os._exit(20 + number)
    for use in (lambda: hold.token, hold.check, lambda: hold.sequencer):
        try:
            use()
        except coord.LockLost as error:
            if "forked child" in str(error):
                continue
        os._exit(30)
    os._exit(0)
code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
assert code == 0, code
assert hold.held(), "the child took the parent's lock away"
assert lock.locked()
lock.release()
with lock:
    child = os.fork()
    if child == 0:
        try:
            lock.__exit__(None, None, None)
        except coord.ForkedError:
            os._exit(0)
        os._exit(40)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code == 0, code
node.stop()
print("done")
