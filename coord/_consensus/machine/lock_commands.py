"""Applies lock commands to the lock table and builds their replies.

`apply` is only called for commands of a live session that are neither duplicates nor stale.
"""

from collections.abc import Callable, Mapping

from coord._consensus.machine import commands, fields, replies
from coord._consensus.machine.commands import Command
from coord._consensus.machine.hold_ttls import Ttl
from coord._consensus.machine.limits import Limits
from coord._consensus.machine.lock_table import HoldRecord, LockRecord, LockTable, Timeouts, Waiting
from coord._consensus.machine.recalls import CacheState
from coord._consensus.machine.replies import Reply
from coord._consensus.machine.sessions import SessionRecord


def apply(table: LockTable, session: SessionRecord, limits: Limits, index: int, now: int, command: Command) -> Reply:
    """Apply a lock command from `session` and return the reply. `index` is the command's log index, and `now` is the
    cluster time."""
    if command[0] in (commands.ACQUIRE, commands.ACQUIRE_FOR):
        return _acquire(table, session, limits, index, now, command)
    return _REQUEST_HANDLERS[command[0]](table, session, index, now, command)


def revoke(table: LockTable, sessions: Mapping[int, SessionRecord], index: int, now: int, command: Command) -> Reply:
    """Apply a revoke command. The reply has the number of matching holds."""
    _, _, _, _, name, holder, token, delivered = command
    if (lock := table.record(name)) is None:
        return replies.OK, index, 0
    holds = {
        id: hold for id, hold in lock.holders.items() if hold.session == holder and token in (hold.token, hold.alias)
    }
    for id, hold in holds.items():
        if delivered:
            table.ttls.deliver(id, now)
        else:
            table.ttls.revoke(id, sessions[holder].ttl)
            table.recall(lock, now)
            table.replace_hold(lock, hold)  # notifies the holder
    return replies.OK, index, len(holds)


def empty_queues(table: LockTable, sessions: Mapping[int, SessionRecord], index: int, now: int) -> None:
    """Remove every waiting request, and recall the cached holds.

    A client resubmits a request that has disappeared.
    """
    for lock in sorted((lock for lock in table.records() if lock.queue or lock.cache), key=lambda lock: lock.name):
        table.recall(lock, now)
        for waiting in list(lock.queue):
            table.remove_waiting(lock, waiting)
            del sessions[waiting.session].requests[waiting.request]
        table.pump(lock, index, now)


def _acquire(table: LockTable, session: SessionRecord, limits: Limits, index: int, now: int, command: Command) -> Reply:
    _, id, request, _, name, shared, permits, priority, wait, delay, reclaim, value = command[:12]
    lock = table.record(name)
    slot, reclaimed = -1, False
    if lock is None:
        slot = 0 if table.granting else -1
    elif lock.permits != permits:
        return replies.PERMITS_DIFFER, lock.permits
    elif table.granting:
        if reclaim:
            slot = lock.reclaimable_slot(session.owner, now)
            reclaimed = slot >= 0
        if slot < 0 and not lock.queue:
            slot = lock.free_slot(shared, now)
    if slot < 0:
        if not wait and table.gate.opens_at:
            return replies.DENIED, "", replies.GATE_CLOSED, table.gate.remaining(now)
        if not wait and not _may_be_idle(lock, limits):
            return replies.DENIED, "" if lock is None or not lock.holders else lock.first_holder().owner
        if (0 if lock is None else len(lock.queue)) >= limits.waiters:
            return replies.QUEUE_FULL, limits.waiters
    if table.request_count() >= limits.lock_requests:
        return replies.QUOTA, "lock_requests", limits.lock_requests
    if lock is None:
        lock = table.make(name, permits)
    waiter: Waiting = tuple.__new__(
        Waiting, (name, id, request, session.owner, shared, priority, delay, value, now, index)
    )
    session.requests[request] = name
    if command[0] == commands.ACQUIRE_FOR:
        table.ttls.put((id, request), Ttl(command[fields.HOLD_TTL], request))
    if slot >= 0:
        if reclaimed:
            table.lift_delay(lock, slot)
        hold: HoldRecord | None = table.grant(lock, waiter, slot, index, now)
        if lock.queue:
            # Shared requests in the queue may have been blocked only by the delay.
            table.pump(lock, index, now)
    else:
        table.enqueue(lock, waiter)
        if not wait and lock.cache is not None:
            table.set_cache(lock, lock.cache._replace(attempts=(*lock.cache.attempts, (id, request))))
        table.pump(lock, index, now)
        hold = table.hold(id, request)
    if table.gate.opens_at:
        return replies.WAITING, replies.GATE_CLOSED, table.gate.remaining(now)
    return replies.WAITING_REPLY if hold is None else (replies.GRANTED, hold.token, hold.slot)


def _may_be_idle(lock: LockRecord | None, limits: Limits) -> bool:
    """Return whether a non-blocking request should wait for a recall, because all holds are cached."""
    if lock is None or lock.cache is None:
        return False
    return 0 < len(lock.holders) == len(lock.cache.holds) and len(lock.queue) < limits.waiters


def _cache(table: LockTable, session: SessionRecord, index: int, now: int, command: Command) -> Reply:
    _, id, _, _, name, request = command
    lock, hold = table.record(name), table.hold(id, request)
    if lock is None or hold is None or hold.name != name:
        return replies.NOT_HELD_REPLY
    cache = lock.cache or CacheState(())
    # A pin or a second permit would come between two uses of the hold.
    if lock.queue or cache.recall_ends or lock.pins or lock.permits != 1 or table.is_revoked(id, request):
        _remove(table, session, index, now, name, request, "")
        return replies.OK, index, 1
    table.set_cache(lock, CacheState(tuple(sorted({*cache.holds, (id, request)}))), [(id, request)])
    return replies.GRANTED, hold.token, hold.slot


def _uncache(table: LockTable, session: SessionRecord, index: int, now: int, command: Command) -> Reply:
    _, id, _, _, name, request = command
    lock = table.record(name)
    if lock is None or lock.cache is None or (id, request) not in lock.cache.holds:
        return replies.OK, index, 0
    others = tuple(hold for hold in lock.cache.holds if hold != (id, request))
    table.set_cache(lock, lock.cache._replace(holds=others), [(id, request)])
    table.pump(lock, index, now)
    return replies.OK, index, 1


def _recall(table: LockTable, session: SessionRecord, index: int, now: int, command: Command) -> Reply:
    _, _, _, _, name = command
    if (lock := table.record(name)) is not None:
        table.recall(lock, now)
    return replies.OK, index, 0


def _release(table: LockTable, session: SessionRecord, index: int, now: int, command: Command) -> Reply:
    _, id, _, _, name, request, token, successor = command
    if not table.is_held(name, id, request, token):
        return replies.NOT_HELD_REPLY
    _remove(table, session, index, now, name, request, successor)
    return replies.OK, index, 1


def _cancel(table: LockTable, session: SessionRecord, index: int, now: int, command: Command) -> Reply:
    _, _, _, _, name, request = command
    found = session.requests.get(request) == name
    if found:
        _remove(table, session, index, now, name, request, "")
    low_water = session.low_water
    if low_water < request <= low_water + commands.WINDOW and request not in session.replies:
        # The request has not arrived yet, so cache the reply that it will get. Requests beyond the window cannot
        # arrive, and caching replies for them would use unbounded memory.
        session.remember(request, replies.CANCELLED_REPLY)
    return replies.OK, index, int(found)


def _remove(
    table: LockTable, session: SessionRecord, index: int, now: int, name: str, request: int, successor: str
) -> None:
    """Remove a granted or waiting request for the lock `name`, and grant the lock to the next waiters if possible."""
    lock = table.record(name)
    assert lock is not None, f"session {session.id} has a request for the unknown lock {name!r}"
    if (hold := table.hold(session.id, request)) is not None:
        table.remove_hold(lock, hold)
    elif (waiting := table.waiting(session.id, request)) is not None:
        table.remove_waiting(lock, waiting)
        earlier = lock.timeouts or Timeouts(0, waiting.requested_at, now)
        lock.timeouts = Timeouts(earlier.requests + 1, earlier.first_requested_at, now)
    del session.requests[request]
    if successor:
        table.move_to_head(lock, successor)
    table.pump(lock, index, now)


def _set_value(table: LockTable, session: SessionRecord, index: int, now: int, command: Command) -> Reply:
    _, id, _, _, name, request, token, value = command
    lock, hold = table.record(name), table.hold(id, request)
    if lock is None or hold is None or not table.is_held(name, id, request, token):
        return replies.NOT_HELD_REPLY
    table.replace_hold(lock, hold._replace(value=value))
    return replies.OK, index, 1


def _renew(table: LockTable, session: SessionRecord, index: int, now: int, command: Command) -> Reply:
    _, id, sequence, _, name, request, ttl = command
    hold = table.hold(id, request)
    if hold is None or hold.name != name or table.is_revoked(id, request):
        return replies.NOT_HELD_REPLY
    table.ttls.renew((id, request), ttl, sequence, now)
    return replies.OK, index, 1


def _downgrade(table: LockTable, session: SessionRecord, index: int, now: int, command: Command) -> Reply:
    """Downgrade a lock from exclusive to shared. The holder gets a new token, but the original grant time is kept."""
    _, id, _, _, name, request, token = command
    lock, hold = table.record(name), table.hold(id, request)
    if lock is None or hold is None or not table.is_held(name, id, request, token):
        return replies.NOT_HELD_REPLY
    if hold.shared or lock.permits != 1:
        return replies.NOT_HELD_REPLY
    shared = hold._replace(shared=True, token=table.token_base + index)
    table.replace_hold(lock, shared)
    table.pump(lock, index, now)
    return replies.GRANTED, shared.token, shared.slot


_REQUEST_HANDLERS: dict[int, Callable[[LockTable, SessionRecord, int, int, Command], Reply]] = {
    commands.RELEASE: _release,
    commands.CANCEL: _cancel,
    commands.SET_VALUE: _set_value,
    commands.DOWNGRADE: _downgrade,
    commands.RENEW_HOLD: _renew,
    commands.CACHE: _cache,
    commands.UNCACHE: _uncache,
    commands.RECALL: _recall,
}
