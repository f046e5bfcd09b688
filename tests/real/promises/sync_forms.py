"""The ways to protect synchronous code and external programs.

The worker calls each function on a thread, again and again, until it returns True.
"""

import threading
import time
from contextlib import ExitStack
from datetime import UTC, datetime

from real.promises.journal import NEW, OLD
from real.promises.work import POLL_SECONDS
from support.yielding import start_thread, yielding

KEY = "period"
RETRY_SECONDS = 0.5
ONCE = {"key": KEY, "on_busy": "wait", "retry": RETRY_SECONDS}
#: No further due time follows during a test.
SCHEDULE = {"when": "0 0 29 2 *", "immediately": True, "retry": RETRY_SECONDS}


def locks_of(coordinator, host, kind):
    """Return the locks to enter. The new host excludes the old one even if the lock admits several holders."""
    options = dict(kind.options)
    count = 1
    if host == NEW:
        options.pop("shared", None)
        count = options.get("permits", 1)
    return [coordinator.lock(kind.name, **options) for _ in range(count)]


def block(worker, kind):
    locks = locks_of(worker.here, worker.host, kind)
    if kind.options.get("cached"):
        locks[0].acquire().release()
    with ExitStack() as stack:
        holds = [stack.enter_context(lock) for lock in locks]
        holds[0].check()  # the first permit may have been lost during the wait for the second
        worker.work(kind, holds[0])


def locked(worker, kind):
    worker.here.locked(kind.name)(lambda hold: worker.work(kind, hold))()


def once(worker, kind):
    job = worker.here.once(kind.name, **ONCE, **kind.options)(lambda hold: worker.work(kind, hold))
    return worker.record_outcome(kind, job.run(key=KEY))


def once_without_hold(worker, kind):
    job = worker.here.once(kind.name, **ONCE)(lambda: worker.work(kind))
    return worker.record_outcome(kind, job.run())


def once_beside_leader(worker, kind):
    @worker.here.once(kind.name, **ONCE)
    def job():
        if worker.journal.has_reached("fault"):
            # The repeat ignores the election, which the other host may have won.
            worker.new_work(kind).run_until(lambda: False)
        else:
            worker.work(kind)

    if worker.host == OLD and worker.term is None:
        return False
    return worker.record_outcome(kind, job.run())


def schedule(worker, kind):
    job = worker.here.schedule(kind.name, **SCHEDULE)(lambda hold: worker.work(kind, hold))
    return worker.await_done(kind, job.last_success)


def schedule_without_hold(worker, kind):
    job = worker.here.schedule(kind.name, **SCHEDULE)(lambda: worker.work(kind))
    return worker.await_done(kind, job.last_success)


def schedule_set(worker, kind):
    items = worker.here.schedule_set(kind.name, retry=RETRY_SECONDS)(lambda item, hold: worker.work(kind, hold))
    if worker.host == OLD:
        items.set(KEY, datetime.now(UTC))
    # An item with a single run is deleted when that run has succeeded.
    return worker.await_done(kind, lambda: not items.items())


def on_elected(worker, kind):
    election = worker.here.election(kind.name)
    election.on_elected(lambda leadership: worker.work(kind, leadership))
    election.volunteer()
    return True


def leader_loop(worker, kind):
    @worker.election.on_elected
    def loop(leadership):
        def is_told():
            # All these checks see the loss, and none may count against the jobs of the same process.
            return any([not leadership.held(), not worker.election.is_leader, leadership.stopping.is_set()])

        worker.term = leadership
        worker.new_work(kind).run_until(is_told)

    worker.election.volunteer()
    return True


def on_revoked(worker, kind):
    election = worker.here.election(kind.name)
    revoked = threading.Event()
    threads = []

    @election.on_elected
    def start():
        revoked.clear()
        threads.append(threading.Thread(target=worker.new_work(kind).run_until, args=[revoked.is_set]))
        threads[-1].start()

    @election.on_revoked
    def stop():
        revoked.set()
        while threads:
            threads.pop().join()

    election.volunteer()
    return True


def yielding_hook(worker, kind, *, is_async):
    return yielding(lambda: start_thread(worker.new_work(kind).run_until), is_async=is_async)


def yielding_leader(worker, kind):
    election = worker.here.election(kind.name)
    election.on_elected(yielding_hook(worker, kind, is_async=False))
    election.volunteer()
    return True


def on_jeopardy(worker, kind):
    election = worker.here.election(kind.name)
    warned = threading.Event()
    election.on_jeopardy(lambda leadership: warned.set())

    @election.on_elected
    def loop(leadership):
        # A term can survive a warning, or end without one.
        while not leadership.stopping.wait(POLL_SECONDS):
            warned.clear()
            if worker.here.session.state == "VALID":
                worker.new_work(kind).run_until(lambda: warned.is_set() or leadership.stopping.is_set())

    election.volunteer()
    return True


def lead(worker, kind):
    with worker.here.election(kind.name).lead() as leadership:
        worker.work(kind, leadership)


def run(worker, kind):
    worker.here.election(kind.name).run(lambda leadership: worker.work(kind, leadership))


def leader_only(worker, kind):
    worker.here.leader_only(kind.name)(lambda leadership: worker.work(kind, leadership))()


def shard(worker, kind):
    worker.here.shards(kind.name, count=1).on_assigned(lambda shard: worker.work(kind, shard))
    return True


def yielding_shard(worker, kind):
    worker.here.shards(kind.name, count=1).on_assigned(yielding_hook(worker, kind, is_async=False))
    return True


def ephemeral_key(worker, kind):
    config = worker.here.config
    return _presence(
        worker,
        kind,
        enter=lambda: config.put(kind.name, True, ephemeral=True),
        leave=lambda: config.delete(kind.name),
        is_present=lambda: config.get(kind.name, linearizable=True),
    )


def party(worker, kind):
    handle = worker.here.party(kind.name)
    return _presence(worker, kind, handle.join, handle.leave, handle.members)


def _presence(worker, kind, enter, leave, is_present):
    """Work on the old host while it is present, and on the new host afterwards."""
    if worker.host == NEW:
        if not is_present():
            worker.work(kind)
        return False
    enter()
    worker.work(kind)
    worker.repeat(lambda: leave() or True)
    # Presence excludes no other worker, so the old host may return only if it is alone.
    return worker.journal.has_reached(f"start-{NEW}")


def lock_command(worker, kind):
    worker.run_command(kind, "lock", "run", kind.name)


def leader_command(worker, kind):
    worker.run_command(kind, "run-if-leader", "--election", kind.name)


def once_command(worker, kind):
    # The exit code is 0 for both "done" and "busy", so the record has to be read.
    record = worker.here.config.get(f"coord/once/{kind.name}/{KEY}", {})
    if record.get("state") == "done":
        worker.journal.write("done", kind.name)
        return True
    # Each call starts an interpreter, so calls that would only return "busy" are kept rare.
    if not worker.here.lock(f"once:{kind.name}").locked():
        worker.run_command(kind, "once", "run", "--retry", str(RETRY_SECONDS), kind.name, KEY)
        time.sleep(1)
    return False
