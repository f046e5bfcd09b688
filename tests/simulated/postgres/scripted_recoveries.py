"""Scenarios for the rules of a recovery: who keeps a lock, how long the others wait, and which tokens they get."""

from coord._backends.postgres.body import Body, decode
from coord._backends.postgres.link import RowId
from coord._client.lock_request import GRANTED
from coord._consensus.machine import commands
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.wire.version import NEWEST
from coord._member.epoch import epoch_at
from simulated.postgres.invariants import require
from simulated.postgres.memory_database import UNIX_START
from simulated.postgres.scripted_faults import SCENARIOS, scenario
from simulated.postgres.virtual_group import Group
from simulated.postgres.virtual_worker import Worker

__all__ = ["SCENARIOS"]

#: Seconds from the server's return to the next grant.
_WAIT = 12
#: The protocol version of the oldest logs, and the same wait at that version.
_OLDER, _OLDER_WAIT = 5, 75


def _restart(group: Group) -> None:
    group.database.fail_over(down=1)
    group.run(1)


def _lose_rows_since(group: Group, time: float) -> None:
    group.database.fail_over(lost=group.timeline.now - time, hidden=True)


def _pause(group: Group, worker: Worker) -> float:
    """Freeze `worker` until `thaw`. Return a time after its last row."""
    worker.freeze(1000)
    group.run(0.1)
    return group.timeline.now


@scenario
def restarts_keep_valid_locks(group: Group) -> None:
    holder = group.start()
    other = group.start()
    holds = [group.hold(holder), group.hold(holder, "expiring", ttl=100)]
    for count in (1, 4):
        for _ in range(count):
            group.run(2)
            _restart(group)
        group.hold(other, f"free {count}", within=_WAIT)
        group.run(5)
        require(all(map(holder.is_valid, holds)), "lost lock", f"after {count} restarts")


@scenario
def workers_begin_an_epoch_together(group: Group) -> None:
    workers = [group.start() for _ in range(6)]
    group.database.fail_over(hidden=True)
    for worker in workers:
        worker.put("key")
    group.run(3)
    require(workers[0].engine.machine.locks.gate.recoveries == 1, "repeated recovery")


@scenario
def scripts_wake_a_sleeping_database(group: Group) -> None:
    group.start(session_ttl=120).stop()
    for _ in range(3):
        group.run(300)
        _restart(group)
        script = group.start()
        group.hold(script, wait=False, within=_WAIT)
        script.stop()


@scenario
def scripts_keep_starting_after_a_restart(group: Group) -> None:
    worker = group.start()
    _restart(group)
    for number in range(2 * _WAIT):
        group.timeline.after(number / 2, lambda: group.timeline.after(0.3, group.spawn().stop))
    group.hold(worker, within=_WAIT)


@scenario
def failover_is_hidden_from_a_running_worker(group: Group) -> None:
    """The worker keeps its connection, and finds an epoch that a new process has begun."""
    holder = group.start()
    other = group.start()
    group.run(15)
    kept = _pause(group, other)
    group.hold(holder)
    _pause(group, holder)
    _lose_rows_since(group, kept)
    group.start()
    other.thaw()
    group.hold(other, within=_WAIT)


def _lose_an_expiry(group: Group, *, shared: bool = False) -> Worker:
    """Lose the rows in which a lock passed from a frozen worker, which is returned, to one that is now frozen too."""
    first = group.start()
    second = group.start()
    group.hold(first, shared=shared)
    kept = _pause(group, first)
    group.hold(second, within=_WAIT)
    second.freeze(1000)
    _lose_rows_since(group, kept)
    return first


@scenario
def failover_loses_an_expiry(group: Group) -> None:
    """The first holder's renewal follows the new epoch's row before the holder has read that row."""
    first = _lose_an_expiry(group)
    group.start()
    first.thaw()
    group.hold(first, "free", within=_WAIT)


@scenario
def failover_revives_a_shared_hold(group: Group) -> None:
    """Only brief scripts time the recovery, so none of them expires the silent reader."""
    _lose_an_expiry(group, shared=True)
    script = group.start()
    group.run(6)
    script.kill()
    group.hold(group.start(), shared=True, within=_WAIT)


@scenario
def failover_loses_the_expiry_of_an_unseen_grant(group: Group) -> None:
    """The session's lease is still valid, but the lock's own TTL is not."""
    first = group.start()
    second = group.start()
    held = group.hold(second)
    waiting = first.acquire("lock", ttl=1)
    group.run(0.1)
    _pause(group, first)
    second.release(held)
    group.run(0.1)
    kept = group.timeline.now
    group.hold(second, within=3)
    second.freeze(1000)
    _lose_rows_since(group, kept)
    first.thaw()
    group.until(lambda: waiting.outcome == GRANTED, _WAIT, "another grant")


@scenario
def failover_loses_a_release_before_a_compaction(group: Group) -> None:
    """The log no longer shows that it has lost the rows that the first holder has seen."""
    first = group.start()
    held = group.hold(first)
    group.run(0.1)
    kept = group.timeline.now
    first.release(held)
    group.run(0.1)
    _pause(group, first)
    _lose_rows_since(group, kept)
    other = group.start()
    while group.database.tables.log[0].id.position <= first.engine.state.last.position + 2:
        group.answer(other.put("key"))
    first.thaw()
    group.hold(other, within=_WAIT)


@scenario
def second_failover_follows_a_lost_long_lease(group: Group) -> None:
    """Only one worker's copy shows the long TTL, and only the first wait shows it to the second epoch."""
    witness = group.start()
    group.run(1)
    kept = group.timeline.now
    holder = group.start(session_ttl=40)
    group.hold(holder)
    group.answer(witness.read())
    _pause(group, holder)
    _lose_rows_since(group, kept)
    group.run(3)
    witness.kill()
    _restart(group)
    group.hold(group.start(), within=42)


@scenario
def long_session_opens_before_a_delayed_epoch(group: Group) -> None:
    """A worker from an earlier group begins an epoch in a log that is in use."""
    earlier = group.start()
    _restart(group)
    group.run(_WAIT)
    _pause(group, earlier)
    group.database.drop_schema()
    other = group.start()
    send = earlier.link.send

    def send_slowly(request):
        if getattr(request, "body", b"") and decode(0, request.body).epoch:
            earlier.link.blocked_until = group.timeline.now + 2
        send(request)

    earlier.link.send = send_slowly
    earlier.thaw()
    group.until(lambda: earlier.link.blocked_until, 5, "the epoch's row")
    holder = group.start(session_ttl=40)
    group.hold(holder)
    holder.freeze(1000)
    group.hold(other, within=45)


@scenario
def failover_loses_an_epoch_from_a_fast_clock(group: Group) -> None:
    group.start(session_ttl=3).stop()
    group.run(20)
    kept = group.timeline.now
    for offset in (4.5, -4.5):
        _lose_rows_since(group, kept)
        worker = group.spawn(session_ttl=3)
        worker.clock_offset = offset
        group.hold(worker, within=_WAIT)
        worker.kill()


@scenario
def schema_is_dropped_and_created_again(group: Group) -> None:
    holder = group.start()
    group.hold(holder)
    group.database.drop_schema()
    group.run(3)
    holder.freeze(2)
    group.hold(group.start())
    group.hold(holder, "free", within=2 * _WAIT)


@scenario
def schema_is_missing_briefly(group: Group) -> None:
    holder = group.start()
    group.hold(holder)
    group.database.has_schema = False
    group.run(3)
    group.database.has_schema = True
    for second in range(2 * _WAIT):
        group.timeline.after(second, holder.put, "key")
    group.hold(holder, within=2 * _WAIT)


@scenario
def restart_finds_a_hung_holder(group: Group) -> None:
    holder = group.start()
    group.hold(holder)
    holder.engine.own.beat_by = holder.clock()
    _restart(group)
    group.run(5)
    require(len(group.database.tables.lineage) < 20, "busy loop", "the hung process keeps appending")


@scenario
def rows_are_deleted(group: Group) -> None:
    holder = group.start()
    group.hold(holder)
    group.database.drop_schema()
    group.database.has_schema = True
    group.run(3)
    holder.freeze(1000)
    group.hold(group.start())


def _start_on_older_log(group: Group) -> Worker:
    """Store the first row of a log of protocol version 5, and start a worker that supports no newer version."""
    now = UNIX_START + group.timeline.now
    epoch = commands.set_epoch(epoch_at(now) - 1), 0  # the previous minute, so that it grants locks immediately
    group.database.append(RowId(0, 0), Body(_OLDER, _OLDER, 0, 0, int(now * NANOSECONDS), epoch=epoch).encode(), True)
    return group.start(newest=_OLDER)


@scenario
def restart_beside_an_older_worker(group: Group) -> None:
    """The epoch ends the older worker's session, and the newer worker returns first."""
    old = _start_on_older_log(group)
    new = group.start()
    group.hold(new)
    old.freeze(5)
    _restart(group)
    group.hold(old, within=_OLDER_WAIT)
    old.stop()
    held = group.hold(new, within=2)
    group.run(3)
    _restart(group)
    group.hold(new, "free", within=_WAIT)
    require(new.is_valid(held), "lost lock", "after the upgrade")


def _lose_the_upgrade(group: Group) -> Worker:
    """Lose the row that raised the protocol version, an epoch and a grant. Return the frozen holder."""
    _start_on_older_log(group).stop()
    group.run(1)
    kept = group.timeline.now
    new = group.start()
    require(new.engine.protocol_version == NEWEST, "scenario", "the protocol version has not risen")
    _restart(group)
    group.hold(new, within=_WAIT)
    _pause(group, new)
    _lose_rows_since(group, kept)
    return new


@scenario
def older_worker_recovers_a_lost_upgrade(group: Group) -> None:
    new = _lose_the_upgrade(group)
    group.hold(group.start(newest=_OLDER), within=_OLDER_WAIT)
    new.thaw()
    group.hold(new, "free", within=_OLDER_WAIT)


@scenario
def newer_worker_recovers_a_lost_upgrade(group: Group) -> None:
    _lose_the_upgrade(group).thaw()
    group.run(3)
    group.hold(group.start(newest=_OLDER), within=_OLDER_WAIT)
