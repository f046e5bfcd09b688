"""Mutants of locks, sessions and leases. Each breaks one rule of their specification.

The origin names a system that has or had the bug. It is "rule" if no such system is known.
"""

from coord._client.lease import Lease
from coord._client.lock_cache import LockCache
from coord._client.lock_requests import LockRequests
from coord._client.session import OwnSession
from coord._consensus.machine import key_commands, lock_commands
from coord._consensus.machine.hold_ttls import HoldTtls
from coord._consensus.machine.lock_table import LockRecord, LockTable
from coord._consensus.machine.state_machine import Machine
from coord._member.applier import Applier
from coord._member.leader_tasks import LeaderTasks
from coord._member.replica import Replica
from coord.options import Options
from simulated.simulation.mutation import (
    cached_locks,
    contended_locks,
    delayed_locks,
    held_locks,
    late_acknowledgements,
    locks_in_snapshots,
    mutant,
    old_leaders_and_locks,
    revoked_locks,
    semaphores,
)
from simulated.simulation.scenarios_locks import (
    a_cancel_overtakes_its_acquire,
    a_dead_process_opens_its_session_late,
    a_member_that_leaves_holds_nothing,
    a_renewal_comes_while_the_end_is_on_its_way,
    a_session_that_was_given_up_comes_back,
    an_old_leader_acknowledges_late,
    an_uncommitted_end_is_committed_by_the_next_leader,
    granted_while_the_lease_was_over,
)

_RENEW = "self._confirm_renewal([session], partial(self._renewed, session, received_at, answer))"

LEASES = [
    mutant(
        "a renewal is acknowledged though nobody follows any more",
        "etcd #15247",
        (LeaderTasks, "renew", _RENEW, "self._renewed(session, received_at, answer, None)"),
        scenario=an_old_leader_acknowledges_late,
    ),
    mutant(
        "an old leader's acknowledgements keep its friends' sessions",
        "etcd #12528",
        (LeaderTasks, "renew", _RENEW, "self._renewed(session, received_at, answer, None)"),
        profile=old_leaders_and_locks,
    ),
    mutant(
        "a leader renews before it has applied an entry of its term",
        "rule",
        (
            LeaderTasks,
            "renew",
            _RENEW,
            f"{_RENEW} if self._core.is_established_leader else self._renewed(session, received_at, answer, None)",
        ),
        (LeaderTasks, "_is_still_leader", "self._core.is_established_leader and ", ""),
        scenario=an_uncommitted_end_is_committed_by_the_next_leader,
    ),
    mutant(
        "a session is renewed while its expiry is in flight",
        "etcd PR 20616",
        (LeaderTasks, "_renewed", " or session in self._expiring", ""),
        scenario=a_renewal_comes_while_the_end_is_on_its_way,
    ),
    mutant(
        "a lease counts from when its acknowledgement arrived",
        "etcd client/v3/lease.go",
        (OwnSession, "answered", "self.lease.confirm(sent_at)", "self.lease.confirm(self._context.now)"),
        profile=late_acknowledgements,
    ),
    mutant(
        "a lease lasts longer than its session",
        "Curator",
        (Options, "lease", "self.session_ttl * (1 - 2 * self.clock_drift)", "self.session_ttl * 4 / 3"),
        profile=held_locks,
    ),
    mutant(
        "a leader renews its own session by itself",
        "rule",
        (
            Replica,
            "send_renewal",
            "self.leader_tasks.renew(session, partial(self.own.answered, session, number))",
            "self.own.answered(session, number, True)",
        ),
        profile=old_leaders_and_locks,
    ),
    mutant(
        "a new leader counts on where the old one stopped",
        "rule",
        (
            LeaderTasks,
            "expire_sessions",
            "self._due[session] = core.now + found.ttl / NANOSECONDS",
            "self._due[session] = core.now + 0.3 * found.ttl / NANOSECONDS",
        ),
        profile=held_locks,
    ),
    mutant(
        "renewals do not count",
        "rule",
        (LeaderTasks, "_renewed", "self._due[session] = max(due, self._due.get(session, due))", "pass"),
        profile=held_locks,
    ),
    mutant(
        "a session is never in jeopardy",
        "client-go",
        (Lease, "state", "return JEOPARDY if self.is_valid(now) else SUSPENDED", "return SUSPENDED"),
        profile=held_locks,
    ),
    mutant(
        "a lease that was given up comes back",
        "rule",
        (OwnSession, "answered", "self.lease = Lease(session, self._options)", 'lease.ended = ""'),
        profile=held_locks,
    ),
]

GRANTS = [
    mutant(
        "a waiter that leaves wakes nobody",
        "rule",
        (lock_commands, "_remove", "table.pump(lock, index, now)", "hold and table.pump(lock, index, now)"),
        profile=contended_locks,
    ),
    mutant(
        "the end of a session wakes nobody",
        "rule",
        (LockTable, "end_session", "self.pump(lock, index, now)", "pass"),
        profile=held_locks,
    ),
    mutant(
        "the end of a lock-delay wakes nobody",
        "rule",
        (LockTable, "tick", "self.pump(lock, index, now)", "pass"),
        profile=delayed_locks,
    ),
    mutant(
        "waiters outlive their session",
        "etcd #11456",
        (LockTable, "end_session", "self._drop_waiters(lock, session, numbers)", "pass"),
        profile=held_locks,
    ),
    mutant(
        "holds outlive their session",
        "rule",
        (Machine, "_end_session", "if session.requests:", "if False:"),
        profile=held_locks,
    ),
    mutant(
        "the newest is served first",
        "rule",
        (LockTable, "enqueue", "queue.insert(place, waiting)", "queue.insert(0, waiting)"),
        profile=contended_locks,
    ),
    mutant(
        "priorities do not matter",
        "rule",
        (LockTable, "enqueue", "while place and queue[place - 1].priority < priority:", "while False:"),
        profile=contended_locks,
    ),
    mutant(
        "shared requests overtake the queue",
        "rule",
        (lock_commands, "_acquire", "if slot < 0 and not lock.queue:", "if slot < 0 and (shared or not lock.queue):"),
        profile=contended_locks,
    ),
    mutant(
        "two get one permit",
        "rule",
        (LockTable, "grant", "lock.taken |= 1 << slot", "lock.taken |= 1"),
        profile=semaphores,
    ),
    mutant(
        "a permit is not given back",
        "rule",
        (LockTable, "remove_hold", "lock.permits > 1 or not lock.holders", "not lock.holders"),
        profile=semaphores,
    ),
    mutant(
        "a successor is not remembered",
        "rule",
        (LockTable, "move_to_head", "if owner in", "if False and owner in"),
        profile=contended_locks,
    ),
    mutant(
        "a lock is released by its name",
        "etcd #22082",
        (
            lock_commands,
            "_release",
            "if not table.is_held(name, id, request, token):\n        return replies.NOT_HELD_REPLY",
            "held = [hold.request for hold in table.holders(name) if hold.session == id]\n"
            "    if not held:\n        return replies.NOT_HELD_REPLY\n    request = held[0]",
        ),
        profile=contended_locks,
    ),
    mutant(
        "a release does not check the token",
        "rule",
        (
            lock_commands,
            "_release",
            "if not table.is_held(name, id, request, token):",
            "hold = table.hold(id, request)\n    if hold is None or hold.name != name:",
        ),
        profile=contended_locks,
    ),
    mutant(
        "what was cancelled before it came is granted",
        "rule",
        (lock_commands, "_cancel", "session.remember(request, replies.CANCELLED_REPLY)", "pass"),
        scenario=a_cancel_overtakes_its_acquire,
    ),
]

TOKENS = [
    mutant(
        "a token is the index of the request",
        "etcd and Hazelcast",
        (LockTable, "grant", "self.token_base + index", "self.token_base + waiter.requested"),
        profile=contended_locks,
    ),
    mutant(
        "each shared holder gets its own token",
        "rule",
        (LockTable, "grant", "joins = shared and lock.holders", "joins = False"),
        profile=contended_locks,
    ),
    mutant(
        "tokens are without an epoch",
        "rule",
        (LockTable, "grant", "self.token_base + index", "index"),
        profile=contended_locks,
    ),
    mutant(
        "a downgrade keeps its token",
        "rule",
        (lock_commands, "_downgrade", "token=table.token_base + index", "token=token"),
        profile=contended_locks,
    ),
    mutant(
        "a fenced write does not check the token",
        "rule",
        (key_commands, "plan", "state.locks.is_held(*compare[1:])", "state.locks.hold(*compare[2:4])"),
        profile=contended_locks,
    ),
    mutant(
        "a fenced write does not check the lock",
        "rule",
        (key_commands, "plan", "if not state.locks.is_held(*compare[1:]):", "if False:"),
        profile=contended_locks,
    ),
]

DELAYS = [
    mutant(
        "lock-delays are not in snapshots",
        "Consul",
        (LockTable, "copy", "for lock in locks],", "for lock in locks if lock.holders or lock.queue],"),
        (LockTable, "copy", "for lock in locks if lock.delays", "for lock in ()"),
        (LockRecord, "compute_digest", "sorted(self.delays.items())", "[]"),
        (
            LockRecord,
            "compute_digest",
            "return lock_digest(",
            "return 0 if not (self.holders or self.queue) else lock_digest(",
        ),
        profile=locks_in_snapshots,
    ),
    mutant(
        "a lock-delay is counted by each member's own clock",
        "PySyncObj ReplLockManager",
        (LockTable, "_close", "min(now + hold.delay, TIME_MAX)", '__import__("time").monotonic_ns() + hold.delay'),
        profile=delayed_locks,
    ),
    mutant(
        "there is no lock-delay",
        "rule",
        (Machine, "_end_session", "delayed = event == EXPIRED or not gone", "delayed = False"),
        profile=delayed_locks,
    ),
    mutant(
        "there is a lock-delay even after an orderly end",
        "Consul",
        (Machine, "_end_session", "delayed = event == EXPIRED or not gone", "delayed = True"),
        profile=delayed_locks,
    ),
    mutant(
        "anybody reclaims what another lost",
        "rule",
        (LockRecord, "reclaimable_slot", "lost == owner and ", ""),
        profile=delayed_locks,
    ),
    mutant(
        "shared requests are granted during an exclusive lock-delay",
        "rule",
        (LockTable, "_close", "if not hold.shared:", "if False:"),
        profile=delayed_locks,
    ),
]

CALLERS = [
    mutant(
        "waiting requests are not looked up after a snapshot",
        "etcd's watches",
        (LockTable, "become", "self._events.extend(self._differences(other))", "pass"),
        (Applier, "on_install", "self._requests.jumped()", "pass"),
        profile=locks_in_snapshots,
    ),
    mutant(
        "a request abandoned in flight is not cancelled",
        "etcd #21128",
        (LockRequests, "abandon", "and self._withdrawn(request.id):", "and (self._withdrawn(request.id) or True):"),
        profile=contended_locks,
    ),
    mutant(
        "a request abandoned in the queue is not cancelled",
        "Curator's guaranteed delete",
        (
            LockRequests,
            "_cancel",
            "self._submit(request, commands.cancel, (request.name, request.id), partial(self._cancelled, request))",
            "self._finish(request)",
        ),
        profile=contended_locks,
    ),
    mutant(
        "a grant is reported although the lease is not valid",
        "etcd's phantom leaders",
        (LockRequests, "_notify_granted", "if request.lease.is_valid(self._context.now):", "if True:"),
        profile=held_locks,
    ),
    mutant(
        "a waiting request is not resubmitted in the next session",
        "python-etcd #181",
        (LockRequests, "session_over", "self._context.defer(self._resubmit, request)", "pass"),
        profile=held_locks,
    ),
    mutant(
        "a grant in the same iteration as its reply is missed",
        "found here",
        (
            LockRequests,
            "answered",
            "self._refresh(request, self._notify_granted)",
            "reply[0] == replies.WAITING or self._refresh(request, self._notify_granted)",
        ),
        (LockRequests, "publish", "request = named.get((event.session, event.request))", "request = None"),
        profile=contended_locks,
    ),
    mutant(
        "a release is forgotten if nobody answers",
        "etcd #22123",
        (
            LockRequests,
            "release",
            "self._submit(request, commands.release, arguments, partial(self.released, request))",
            "self._context.core.leader and self._submit(\n"
            "        request, commands.release, arguments, partial(self.released, request))",
        ),
        profile=old_leaders_and_locks,
    ),
    mutant(
        "a holder is not notified that its session ended",
        "etcd #6127",
        (OwnSession, "renew", "context.requests.session_over(lease)", "pass"),
        (LockRequests, "lease_state", "elif lease.ended:", "elif False:"),
        (LockRequests, "_refresh", "elif request.state == HELD and request.notified:", "elif False:"),
        profile=held_locks,
    ),
    mutant(
        "a released lock is reported as lost",
        "client-go",
        (
            LockRequests,
            "session_over",
            "elif request.state == LEAVING:",
            "elif False:",
        ),
        (LockRequests, "session_over", "if request.state == HELD and request.notified:", "if request.notified:"),
        profile=held_locks,
    ),
]

FOUND_HERE = [
    mutant(
        "a hold that was given up with its lease stays the group's",
        "found here",
        (LockRequests, "_lose", "elif reason == LAPSED:", "elif False:"),
        scenario=a_session_that_was_given_up_comes_back,
    ),
    mutant(
        "a grant is reported under its session's old lease",
        "found here",
        (LockRequests, "_notify_granted", "if self._in_present_session(request):", "if False:"),
        scenario=granted_while_the_lease_was_over,
    ),
    mutant(
        "a member that stops holds on until it hears of the end of its session",
        "found here",
        (OwnSession, "close", 'self.lease.ended = self.lease.ended or "closed"', "pass"),
        (OwnSession, "close", "self._change_state(self.lease, EXPIRED)", "pass"),
        scenario=a_member_that_leaves_holds_nothing,
    ),
    mutant(
        "an open of a session ends whichever its owner has",
        "found here",
        (Machine, "_open_session", "older.id != replaces", "False"),
        scenario=a_dead_process_opens_its_session_late,
    ),
]

CACHE = [
    mutant(name, "rule", edit, profile=cached_locks)
    for name, edit in {
        "a waiter recalls no cached lock": (LockTable, "_update_cache", "if lock.queue:", "if False:"),
        "a process ignores a recall": (LockRequests, "_answer_recalls", "self.cache.recall(name)", "pass"),
        "a recall releases a cached lock that is in use": (LockCache, "remove", "hold.slot.pop(0, None)", "None"),
        "a contended lock is cached": (lock_commands, "_cache", "lock.queue or ", ""),
        "a cached lock is reused without a valid session": (
            LockCache,
            "lend",
            "hold.lease.state(now) != VALID",
            "False",
        ),
        "a reused lock gets a token of its own": (LockCache, "lend", "grant.token,", "grant.token + 1,"),
        "a cached lock and its token are reused after a recall": (
            LockCache,
            "remove",
            "holds.pop(name)",
            "holds[name]",
        ),
        "an idle lock stays cached": (LockCache, "add", "now + IDLE_SECONDS", "math.inf"),
    }.items()
]

REVOCATION = [
    mutant(f"a revocation {name}", "rule", edit, profile=revoked_locks)
    for name, edit in {
        "ignores a promise": (LockRequests, "_acknowledge_revocation", "request.is_promised(self._context.now)", "0"),
        "waits for one heartbeat only": (LockRequests, "housekeep", "request.is_promised(self._context.now)", "0"),
        "is never acknowledged": (LockRequests, "_on_revoked", "self._acknowledge_revocation(request)", "pass"),
        "is not reported as delivered": (
            LockRequests,
            "_acknowledge_revocation",
            "self._submit(request, commands.revoke, delivery, ignore)",
            "pass",
        ),
        "is ignored by the holder": (LockRequests, "_refresh", "self._on_revoked(request)", "pass"),
        "does not notify the holder": (lock_commands, "revoke", "table.replace_hold(lock, hold)", "pass"),
        "leaves a cached hold reusable": (lock_commands, "revoke", "table.recall(lock, now)", "pass"),
        "does not fence writes": (LockTable, "is_held", " and not self.is_revoked(session, request)", ""),
        "frees the lock at its delivery": (HoldTtls, "deliver", "now + ttl.length", "now"),
    }.items()
]

LOCKS = [*LEASES, *GRANTS, *TOKENS, *DELAYS, *CALLERS, *CACHE, *REVOCATION, *FOUND_HERE]
