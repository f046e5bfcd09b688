"""A member's view of the replicated state, which serves reads from the local copy on the caller's thread.

See `coord._features.calls.remote_view` for a client's view.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING, TypeVar

from coord._client.view import (
    Answered,
    ConfigReader,
    HoldName,
    Later,
    LeaderInfo,
    LockFacts,
    PrefixCopy,
    leader_info_of,
    timeout_error,
    too_stale,
)
from coord._client.watches import Event, Watch
from coord._consensus.machine import transaction_rows
from coord._consensus.machine.history import InitialEvents
from coord._consensus.machine.records import PUT, KeyChange, KeyRecord
from coord._consensus.paxos.operations import UNSENT, RegisterCall
from coord._features.calls.caller import Caller
from coord._member import queries
from coord._member.membership_requests import MembershipRequest
from coord._member.replica import member_of
from coord._member.status import FIRST_COPY_SECONDS
from coord._platform.gil import yield_gil
from coord._platform.logs import Log
from coord._platform.threads import copy_error, is_awaited
from coord.errors import Compacted, CoordError, IdentityError, MembershipError, OutcomeUnknown, Unavailable

if TYPE_CHECKING:
    from coord._client.loop import Loop
    from coord._member.replica import Replica

_log = Log("coord.config")

T = TypeVar("T")

#: A watch with more initial keys than `_LARGE_WATCH_KEYS` prepares them on the caller's thread. It makes up to
#: `_PRESENT_TRIES` attempts if snapshots replace the state in the meantime.
_LARGE_WATCH_KEYS, _PRESENT_TRIES = 2000, 3


class _ConfigOnFirstRead:
    """A placeholder for `LocalView.config` that makes the first read wait for the group.

    The placeholder is then replaced with the member's local copy of the config map.
    """

    def __get__(self, view: LocalView, kind: type[LocalView]) -> ConfigReader:
        return view._first_copy(view._caller.deadline(view._loop, None))


class LocalView:
    """Implements `GroupView` by reading this member's local copy of the state."""

    def __init__(self, caller: Caller, loop: Loop) -> None:
        """Create the view. It must not be used before the loop is running."""
        self._caller = caller
        self._loop = loop
        self._warned = False

    #: Replaced by the local copy itself, so that plain reads have no overhead.
    config = _ConfigOnFirstRead()

    @cached_property
    def _replica(self) -> Replica:
        return member_of(self._loop)

    def config_as_of(
        self, linearizable: bool, timeout: float | None, max_age: float | None, min_revision: int | None
    ) -> ConfigReader:
        caller, loop = self._caller, self._loop
        deadline = caller.deadline(loop, timeout)
        if linearizable:
            self._confirm(timeout)
        if min_revision is not None:
            machine = self._replica.machine
            if machine.applied_index < min_revision and not loop.when(
                lambda: machine.applied_index >= min_revision or None, deadline
            ):
                raise Unavailable(
                    f"Timed out waiting for revision {min_revision}. The local copy is at revision "
                    f"{machine.applied_index}."
                )
        if max_age is not None and not linearizable and self.age() > max_age:
            self._await_data(deadline)
            self._refresh(max_age, deadline)
        return self.config if "config" in self.__dict__ else self._first_copy(deadline)

    def _confirm(self, timeout: float | None) -> None:
        """Wait until the copy includes every write that was committed before this call."""
        started_at = self._loop.clock()
        self._caller.confirm_reads(timeout)
        self._replica.freshness.confirm(started_at)

    def _refresh(self, max_age: float, deadline: float) -> None:
        """Ask the leader to confirm the local copy, or raise TooStale. Waits at most `max_age` seconds."""
        if self.leader() is not None:
            with suppress(Unavailable):
                self._confirm(max(0.0, min(max_age, deadline - self._loop.clock())))
                return
        raise too_stale(self.age(), max_age)

    def is_ready(self) -> bool:
        replica = self._replica
        return replica.core.leader is not None and replica.status.age(self._loop.clock()) < float("inf")

    def lacks_majority(self) -> bool:
        return self._replica.status.lacks_majority()

    def _first_copy(self, deadline: float) -> ConfigReader:
        """Return the local copy of the config map for the first read.

        The copy is stale or empty at startup, so this method first waits for the group if it can.
        """
        replica, loop = self._replica, self._loop
        store = replica.machine.store
        self._await_data(deadline)
        if replica.freshness.is_blank:
            return store  # without replacing `config`: reads must wait again once the group can be reached
        if replica.freshness.recovered_data and not self.is_ready():
            if loop.must_not_wait():
                return store
            with suppress(CoordError):
                if not loop.when(lambda: self.is_ready() or None, min(deadline, loop.clock() + FIRST_COPY_SECONDS)):
                    _log.warning("%s: no majority has been reachable since startup, so reads may be stale", loop.name)
        self.__dict__["config"] = store
        return store

    def _await_data(self, deadline: float | None = None) -> None:
        """Block until this member has loaded its initial data from the group.

        Raises Unavailable at `deadline`, which defaults to `default_timeout` from now.
        """
        replica, loop = self._replica, self._loop
        if not replica.freshness.is_blank or is_awaited():
            return
        deadline = self._caller.deadline(loop, None) if deadline is None else deadline
        if replica.status.is_loading(loop.clock()) and not loop.when(
            lambda: not replica.status.is_loading(loop.clock()) or None, deadline
        ):
            why = "it is still catching up with its leader" if replica.core.leader else _explain_no_leader(replica)
            raise Unavailable(
                f"Member {loop.name!r} has no data yet: {replica.refusals.reason or why}. Nothing was read. Retry, or "
                "call wait_ready() first.",
                leader=replica.core.leader,
            )
        if replica.freshness.is_blank and not self._warned:
            self._warned = True
            _log.warning("%s: no majority has been reachable since startup, so reads see an empty copy", loop.name)

    def age(self) -> float:
        return self._replica.status.age(self._loop.clock())

    def group_time(self) -> int:
        return self._replica.group_time()

    def local_member(self) -> str | None:
        return self._caller.name

    def watch(self, watch: Watch, from_revision: int | None, initial: bool) -> None:
        self._await_data()
        store = self._replica.machine.store
        if (
            initial
            and from_revision is None
            and len(store) > _LARGE_WATCH_KEYS
            and len(store.keys(watch.prefix)) > _LARGE_WATCH_KEYS
        ):
            for _ in range(_PRESENT_TRIES):
                present = InitialEvents(store, watch.prefix, yield_gil)
                if self._loop.call(partial(_begin_with, self._replica, watch, present), self._caller.default_timeout):
                    return
        # On the loop's thread, so that nothing can change between the first events and those that follow.
        self._loop.call(lambda: begin_watch(self._replica, watch, from_revision, initial), self._caller.default_timeout)

    def unwatch(self, watch: Watch) -> None:
        self._replica.watches.discard(watch)

    def follow(self, prefix: str, changed: Callable[[], None], ended: Callable[[CoordError], None]) -> PrefixCopy:
        return _LocalFollowing(self._loop, prefix, changed, ended)

    def peek(self, key: str, done: Callable[[KeyRecord | None], None]) -> None:
        self._loop.post(lambda: done(self._replica.machine.store.get(key)))

    def lock(self, name: str, timeout: float | None = None) -> LockFacts:
        loop, deadline = self._loop, self._caller.deadline(self._loop, timeout)
        self._await_data(deadline)
        facts: LockFacts = loop.call(lambda: queries.lock(self._replica, name), deadline - loop.clock())
        return facts

    def leader_info(self, name: str) -> LeaderInfo | None:
        self._await_data()
        find = partial(queries.election_leader, self._replica, name)
        return leader_info_of(self._loop.call(find, self._caller.default_timeout))

    def observe(
        self, name: str, on_change: Callable[[LeaderInfo | None], None], ended: Callable[[CoordError], None]
    ) -> Callable[[], None]:
        replica, loop, is_open = self._replica, self._loop, True

        def notify_observer() -> None:
            if replica.failure is not None:
                ended(replica.failure)
            elif not replica.status.is_loading(loop.clock()):
                on_change(leader_info_of(queries.election_leader(replica, name)))

        def notify_when_loaded() -> None:
            if is_open and replica.failure is None and replica.status.is_loading(loop.clock()):
                loop.later(replica.options.heartbeat, notify_when_loaded)
            elif is_open:
                notify_observer()

        def close() -> None:
            nonlocal is_open
            is_open = False
            replica.requests.unobserve(name, notify_observer)

        replica.requests.observe(name, notify_observer)
        notify_when_loaded()
        return close

    def is_held(self, hold: HoldName, linearizable: bool, timeout: float | None) -> bool:
        replica = self._replica
        if hold.cluster[:16] != f"{replica.identity.fingerprint:016x}":
            return False
        if linearizable:
            self._caller.confirm_reads(timeout)
        else:
            self._await_data(self._caller.deadline(self._loop, timeout))
        if hold.cluster[16:] != f"{replica.identity.group_number:016x}":
            return False
        return queries.is_held(replica, hold.name, hold.session, hold.request, hold.token, hold.shared)

    def pins(self, name: str) -> Sequence[tuple[str, int, bool]]:
        return self._replica.machine.locks.pins(name)

    def stem(self, session: int, timeout: float) -> tuple[str | None, int]:
        return queries.transaction_stem(self._replica, session)

    def transaction(self, id: str, timeout: float) -> transaction_rows.Row:
        return self._confirmed(lambda: queries.transaction(self._replica, id), timeout)

    def transactions(self, after: str, timeout: float) -> Sequence[transaction_rows.Row]:
        return self._confirmed(lambda: queries.unfinished_transactions(self._replica, after), timeout)

    def _confirmed(self, read: Callable[[], T], timeout: float) -> T:
        deadline = self._loop.clock() + timeout
        self._caller.confirm_reads(timeout)
        found: T = self._loop.call(read, deadline - self._loop.clock())
        return found

    def await_decision(self, id: str, deadline: float) -> bool:
        return bool(self._loop.when(lambda: queries.is_decided(self._replica, id) or None, deadline))

    def operate(self, kind: int, key: str, value: bytes, number: int, deadline: float) -> tuple[Answered | None, Later]:
        loop = self._loop
        loop.check()
        waiter = loop.waiter()
        call = RegisterCall(kind, key, waiter.done, value, number, deadline)

        def later(until: float) -> Answered | None:
            if waiter.answer is None:
                waiter.wait(until - loop.clock())
            answer: Answered | None = waiter.answer
            return answer

        try:
            loop.post(partial(self._replica.registers.add, call))
            return later(deadline) or ((UNSENT, 0, b"", 0) if call.claim() else waiter.answer), later
        except BaseException:
            call.claim()
            raise

    def saw(self, revision: int) -> None:
        """Do nothing. A member replies to a command after applying it, so the local copy already includes it."""

    def leader(self) -> str | None:
        return self._replica.core.leader

    def history(self, timeout: float | None) -> list[tuple[float | None, int, str, str]]:
        return self._replica.leaders.ago()

    def transfer(self, to: str | None, timeout: float | None) -> None:
        loop, replica = self._loop, self._replica
        deadline = self._caller.deadline(loop, timeout)
        problem = loop.call(lambda: replica.transfer(to), deadline - loop.clock())
        if problem:
            raise Unavailable(
                f"leadership was not handed over: {problem}. The current leader is {replica.core.leader}.",
                leader=replica.core.leader,
            )
        failure = loop.when(replica.handed_over, deadline)
        if failure is None:
            failure = "the transfer timed out"
        if failure:
            raise Unavailable(f"leadership was not handed over: {failure}", leader=replica.core.leader)

    def change(self, kind: str, name: str, address: str, learner: bool, force: bool, timeout: float | None) -> None:
        loop, membership_requests = self._loop, self._replica.membership_requests
        deadline = self._caller.deadline(loop, timeout)
        waiter = loop.waiter()
        request = MembershipRequest(kind, name, address, learner, force, waiter.done)
        loop.call(partial(membership_requests.begin, request), deadline - loop.clock())
        try:
            answered = waiter.wait(deadline - loop.clock())
        except BaseException:
            loop.post(partial(membership_requests.abandon, request))
            raise
        if not answered:
            loop.post(partial(membership_requests.abandon, request))
            raise _membership_timeout_error(request, self.leader())
        if waiter.answer is not None:
            raise copy_error(waiter.answer)

    def no_answer(self, unsent: bool, seconds: float) -> CoordError:
        replica, name = self._replica, self._caller.name
        leader = replica.core.leader
        if unsent and replica.refusals.reason and leader is None:
            return IdentityError(f"{name!r} is {replica.refusals.reason}")
        if leader is None:
            why = f"member {name!r} has no known leader; {_explain_no_leader(replica)}"
        elif leader == name:
            why = f"{name!r} is the leader, but no majority of its group has responded"
        else:
            why = f"leader {leader!r} has not answered"
        return timeout_error(unsent, seconds, why, leader)

    def lock_names(self, prefix: str) -> list[str]:
        self._await_data()
        machine = self._replica.machine
        names: list[str] = self._loop.call(lambda: machine.locks.names(prefix), self._caller.default_timeout)
        return names

    def locks(self, names: Sequence[str], timeout: float | None = None) -> list[tuple[str, LockFacts]]:
        loop, deadline = self._loop, self._caller.deadline(self._loop, timeout)
        found: list[tuple[str, LockFacts]] = loop.call(
            lambda: [(name, queries.lock(self._replica, name)) for name in names], deadline - loop.clock()
        )
        return found

    # -- only on a member

    def sessions(self, timeout: float) -> list[queries.SessionRow]:
        loop, deadline = self._loop, self._caller.deadline(self._loop, timeout)
        self._await_data(deadline)
        rows: list[queries.SessionRow] = loop.call(lambda: queries.sessions(self._replica), deadline - loop.clock())
        return rows


def _explain_no_leader(replica: Replica) -> str:
    """Explain why there is no known leader, listing unresponsive members and any connection failures or rejections."""
    if why := replica.discovery.why():
        return why
    silent, refusals = replica.status.silent_members(), replica.refusals
    why = f"there is no response from {', '.join(silent)}" if silent else "an election is in progress"
    denied = [f"cannot connect to {peer}: {reason}" for peer, reason in refusals.denied.items()]
    return "; ".join([why, *denied[:1], *list(refusals.from_other_groups.values())[:1]])


def _membership_timeout_error(request: MembershipRequest, leader: str | None) -> CoordError:
    """Return the exception for a timed-out membership change. Its type depends on how far the change progressed."""
    what = f"to {request.kind} {request.name!r}"
    if not request.sent and not request.reason:
        return Unavailable(
            f"The request {what} could not reach a leader in time, so nothing was changed. It is safe to retry."
        )
    if request.answered and not request.started:
        return MembershipError(f"unable {what} before the timeout: {request.reason}; nothing was changed")
    return OutcomeUnknown(
        f"the request {what} timed out and may or may not have taken effect. Check members() before retrying.",
        leader=leader,
    )


class _LocalFollowing:
    def __init__(
        self, loop: Loop, prefix: str, changed: Callable[[], None], ended: Callable[[CoordError], None]
    ) -> None:
        self._changed = changed
        self._ended = ended
        self._loop = loop
        watches = member_of(loop).watches
        self.store: ConfigReader = member_of(loop).machine.store
        self._watch = Watch(
            prefix,
            conflate=True,
            timeout=None,
            decode=lambda change: Event(change.kind, change.key, None, change.revision),
            notify=self._on_events,
            on_close=watches.discard,
        )
        watches.add(self._watch)

    def includes(self, revision: int) -> bool:
        # A member replies to a write after applying it, so the local copy already includes it.
        return True

    def close(self) -> None:
        self._watch.close()

    def _on_events(self) -> None:
        try:
            while self._watch.take() is not None:
                pass
        except CoordError as error:
            self._ended(error)
        else:
            # Deferred, because the state machine is still applying a command.
            self._loop.post(self._changed)


def _begin_with(replica: Replica, watch: Watch, present: InitialEvents) -> bool:
    """Start a watch like `begin_watch`, using precomputed initial keys. Return False if they must be recomputed."""
    changes = present.settle()
    if changes is None:
        return False
    watch.begin_with(changes)
    replica.watches.add(watch)
    return True


def begin_watch(replica: Replica, watch: Watch, from_revision: int | None, initial: bool) -> None:
    """Queue the initial events, and subscribe `watch` to all later changes."""
    machine, prefix = replica.machine, watch.prefix
    if from_revision is not None:
        watch.begin_at(from_revision)
        changes = machine.changes_since(from_revision - 1)
        if changes is None:
            raise Compacted(
                f"Changes since revision {from_revision} are no longer available, because the history is compacted up "
                f"to revision {machine.compacted}. Read the current state, then watch from its revision.",
                revision=machine.compacted,
            )
        watch.put([change for change in changes if change.key.startswith(prefix)])
    elif initial:
        records = machine.store.range(prefix)[1]
        found = [KeyChange(PUT, key, record, record.revision, False) for key, record in records]
        watch.put(sorted(found, key=lambda change: change.revision), bounded=False)
    replica.watches.add(watch)
