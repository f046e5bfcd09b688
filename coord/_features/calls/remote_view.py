"""A client's view of the group's state, which serves reads by querying the attached member.

The view tracks the highest log index that it has seen. Reads are therefore monotonic even if the client switches
members, and include the client's own writes. The member pushes changes under the cached prefixes, so those keys are
read locally.

`coord._client.remote.queries` sends the queries, `coord._client.remote.subscriptions` maintains the cached copies, and
`coord._client.remote.caches` decides when a copy may be read.
"""

from __future__ import annotations

import itertools
import json
import math
import os
import weakref
from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, NamedTuple

from coord._client.remote.caches import Caches
from coord._client.remote.connection import NEVER, MemberConnection
from coord._client.remote.engine import Remote
from coord._client.remote.queries import Query
from coord._client.remote.subscriptions import BEGINNING, KeyMirror, KeySubscription, WatchSink
from coord._client.view import (
    UNKNOWN,
    Answered,
    ConfigReader,
    ConsensusView,
    HoldName,
    Later,
    LeaderInfo,
    LockFacts,
    PrefixCopy,
    SessionRow,
    leader_info_of,
    timeout_error,
    too_stale,
)
from coord._client.watches import Watch
from coord._concurrency.threads import copy_error
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.commands import KEY_BYTES_MAX
from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.lock_table import HoldRecord, Waiting
from coord._consensus.machine.records import KeyRecord
from coord._consensus.machine.transaction_rows import Row
from coord._consensus.paxos.operations import UNSENT, WRITES
from coord._consensus.security.permissions import not_allowed
from coord._consensus.wire.client_messages import (
    BATCH_NAMES_MAX,
    COMPACTED,
    DENIED,
    LATE,
    LIMITS,
    NAME_SEPARATOR,
    NOT_LEADER,
    OK,
    REFUSED,
    KeyRow,
    QueryResponse,
    WatchPosition,
)
from coord._consensus.wire.frame import may_be_same_group
from coord._durations import time_left
from coord._features.calls import steps
from coord._features.calls.caller import Caller
from coord._features.calls.diagnosis import Diagnosis
from coord._features.calls.inline_caller import call_in_task, inline_call, inline_write
from coord._features.calls.local_reads import LocalReads
from coord._features.calls.looks import Look, is_long
from coord._features.running import lost_terms
from coord._logs.logs import Log
from coord._member.membership_requests import FORCE, LEARNER
from coord._reporting.group_facts import GroupFacts
from coord._settings.option_advice import how_to_raise
from coord._text.strings import common_prefix, plain
from coord.errors import (
    AuthenticationError,
    CoordError,
    HandshakeFailed,
    IdentityError,
    MembershipError,
    OutcomeUnknown,
    QueueFull,
    Unavailable,
    Unsupported,
)

if TYPE_CHECKING:
    from coord._client.loop import Loop
    from coord._concurrency.event_loops import TaskWaiter


_log = Log("coord.config")

#: The maximum number of attempts at a range read whose revision is compacted before the read finishes.
_RANGE_TRIES = 10
#: The maximum delay between attempts to reach the leader, in seconds.
_RETRY_SECONDS = 0.1
#: `peek` reads a range instead of single keys if that costs fewer than this many rows for each query that it saves.
_ROWS_PER_QUERY = 6


class Position(NamedTuple):
    """The position of a watch at the time of a fork."""

    cluster_id: str
    stream: KeySubscription


class RemoteView(ConsensusView):
    """Implements `coord._client.view.GroupView` for a client, by querying the attached member."""

    def __init__(self, caller: Caller, loop: Loop, caches: Sequence[str]) -> None:
        """Create the view. It must not be used before the loop is running."""
        self._caller = caller
        self._loop = loop
        caller.inline_write = inline_write
        self.caches = Caches(caches, loop.post)
        self._has_caches = bool(caches)
        self.local_reads = LocalReads(loop)
        #: Like `LocalReads.find`, but finds nothing if there are `caches`, which must record each read.
        self.remembered: Callable[[str], QueryResponse | None] = _nothing if caches else self.local_reads.find
        self.config: ConfigReader = RemoteReader(self, None)
        #: The number of rows in the last range that `peek` has read.
        self._peeked_rows: float = 0
        self.diagnosis = Diagnosis(loop)
        self._tickets = itertools.count(1)
        #: The stream number of each watch. Only the loop's thread accesses this.
        self._numbers: weakref.WeakKeyDictionary[Watch, int] = weakref.WeakKeyDictionary()

    @property
    def remote(self) -> Remote:
        remote: Any = self._loop.engine
        assert isinstance(remote, Remote)
        return remote

    @cached_property
    def _connection(self) -> MemberConnection:
        return self.remote.connection

    def begin(self) -> None:
        """Start maintaining the caches and the diagnosis. Called once, on the loop's thread."""
        self._loop.periodic_tasks.append(self.diagnosis.refresh)
        self.local_reads.begin(self.remote)
        self.caches.begin(self.remote)

    # -- queries

    def query(
        self,
        query_name: str,
        *arguments: Any,
        timeout: float | None = None,
        deadline: float | None = None,
        linearizable: bool = False,
        min_index: int = 0,
        once: bool = False,
    ) -> QueryResponse:
        """Query the attached member and block until it responds. Raises Unavailable on timeout.

        once: never resend the request. Raises OutcomeUnknown if it was sent but got no response.
        """
        loop = self._loop
        query = self._new_query(query_name, arguments, timeout, deadline, linearizable, min_index, once)
        if deadline is not None:
            timeout = time_left(deadline, loop.clock())
        waiter = loop.waiter()
        query.done = waiter.done
        if (answer := inline_call(loop, query, query.expires_at)) is None:
            loop.post(partial(self.remote.queries.add, query))
            try:
                lost_terms.wait(loop, waiter, query.expires_at - loop.clock())
            finally:
                query.abandoned = True
            answer = waiter.answer
        return self._checked(query, answer, timeout)

    def query_steps(
        self,
        new_waiter: Callable[[], TaskWaiter] | None,
        query_name: str,
        *arguments: Any,
        timeout: float | None = None,
        deadline: float | None = None,
        linearizable: bool = False,
        min_index: int = 0,
        remember: Callable[[QueryResponse], object] | None = None,
    ) -> Generator[Any, Any, QueryResponse]:
        """Like `query`, as steps. A thread passes None for `new_waiter`, and waits without yielding.

        remember: for a task, receives the response as soon as it arrives, on any thread. Thousands of other tasks may
            run before this one continues, and each would repeat the query.
        """
        if new_waiter is None:
            return self.query(
                query_name,
                *arguments,
                timeout=timeout,
                deadline=deadline,
                linearizable=linearizable,
                min_index=min_index,
            )
        loop = self._loop
        query = self._new_query(query_name, arguments, timeout, deadline, linearizable, min_index, False)
        waiter = new_waiter()

        def done(answer: QueryResponse | CoordError) -> None:
            if remember is not None and isinstance(answer, QueryResponse):
                remember(answer)
            waiter.done(answer)

        query.done = done
        if (answer := (yield from call_in_task(loop, self.remote, query, waiter, query.expires_at))) is None:
            loop.post(partial(self.remote.queries.add, query))
            try:
                yield steps.WaitStep(waiter, query.expires_at - loop.clock())
            finally:
                query.abandoned = True
            answer = waiter.answer
        elif remember is not None:
            remember(answer)
        return self._checked(query, answer, timeout)

    def _new_query(
        self,
        query_name: str,
        arguments: tuple[Any, ...],
        timeout: float | None,
        deadline: float | None,
        linearizable: bool,
        min_index: int,
        once: bool,
    ) -> Query:
        """Check that a query can be sent, and return it. The caller must set its `done`."""
        caller, loop = self._caller, self._loop
        if os.getpid() != caller.pid:
            caller.running_loop()  # raises ForkedError
        loop.check()
        remote = self.remote
        _check_arguments(arguments)
        if deadline is None:
            deadline = caller.deadline(loop, timeout)
        if remote.queries.full:
            raise QueueFull(
                f"The request was refused and had no effect. This process has {len(remote.queries)} pending queries, "
                f"and the limit is max_pending={caller.options.max_pending}. Retry later."
            )
        min_index = max(min_index, remote.seen.value)
        return Query(
            query_name,
            arguments,
            _nothing,
            linearizable=linearizable,
            min_index=min_index,
            expires_at=deadline,
            once=once,
        )

    def _checked(self, query: Query, answer: object, timeout: float | None) -> QueryResponse:
        """Return the answer to `query`, or raise the error that it stands for. None stands for a timeout."""
        if answer is None or (isinstance(answer, QueryResponse) and answer.status == LATE):
            raise self._caller.no_answer(not query.once or query.sent is None, timeout)
        if isinstance(answer, CoordError):
            raise copy_error(answer)
        assert isinstance(answer, QueryResponse)
        if answer.status == DENIED:
            raise not_allowed(answer.value)
        if answer.status not in (OK, COMPACTED, NOT_LEADER, REFUSED):
            raise Unsupported(
                f"Member {self._connection.member_name!r} cannot answer the {query.arguments[0]!r} query (status: "
                f"{answer.status}), because it runs an older release than this client."
            )
        return answer

    def query_leader(self, query_name: str, *arguments: Any, timeout: float | None = None) -> QueryResponse:
        """Send a request to the leader, to be executed at most once. The response has the status OK or REFUSED."""
        loop, deadline = self._loop, self._caller.shared_deadline(self._loop, timeout)
        while True:
            answer = self.query(query_name, *arguments, timeout=timeout, deadline=deadline, once=True)
            if answer.status != NOT_LEADER:
                return answer
            if loop.clock() + _RETRY_SECONDS >= deadline:
                raise Unavailable(
                    "the group's Raft leader could not be reached in time. Nothing was changed. Try again."
                )
            if answer.value:
                loop.post(partial(self.remote.queries.prepare_move, answer.value))
            loop.back_off(_RETRY_SECONDS)

    # -- the config map

    def config_as_of(
        self, linearizable: bool, timeout: float | None, max_age: float | None, min_revision: int | None
    ) -> ConfigReader:
        reader = RemoteReader(self, timeout, linearizable=linearizable, min_index=min_revision or 0)
        if max_age is not None and not linearizable and self.age() > max_age:
            steps.run(reader.refresh(max_age, None))
        return reader

    def look_in_task[T](
        self,
        look: Look[T],
        new_waiter: Callable[[], TaskWaiter],
        linearizable: bool,
        timeout: float | None,
        max_age: float | None,
        min_revision: int | None,
    ) -> steps.Steps:
        """Apply `look` to the result of `config_as_of`, as steps of a task."""
        reader = _TaskReader(self, timeout, linearizable=linearizable, min_index=min_revision or 0)
        if max_age is not None and not linearizable and self.age() > max_age:
            yield from reader.refresh(max_age, new_waiter)
        yield from reader.apply(look, new_waiter)

    @property
    def is_sole_copy(self) -> bool:
        return self._connection.is_sole_copy

    def copy_in_memory(self, max_age: float | None) -> None:
        self._loop.check()

    def value_from_memory(self, key: str, max_age: float | None = None) -> bytes | None:
        self._loop.check()
        if type(key) is not str or not (max_age is None or max_age == math.inf or self.age() <= max_age):
            return UNKNOWN
        if answer := self.remembered(key):
            row: KeyRow | None = answer.value
            connection = self._connection
            if connection.is_sole_copy or (
                max_age is not None and connection.has_data() and not connection.is_handed_over
            ):
                return None if row is None else row[1]
            return UNKNOWN
        if (mirror := self.caches.copy_of(key, 0)) is None or self.has_moved:
            return UNKNOWN
        encoded = mirror.copy.value(key)
        self.caches.saw(mirror.changed_at)
        return encoded

    def has_data(self) -> bool:
        return self._connection.has_data()

    def await_data(self, timeout: float | None) -> None:
        self.query("revision", timeout=timeout)

    def is_cached(self, text: str) -> bool:
        return type(text) is str and self.caches.covers(text)

    def is_down(self, needs_quorum: bool) -> bool:
        selector = self._connection.selector
        if selector.attached_address is None:
            # A worker's rounds do not fail while its host expects a member, so that reads wait through a takeover.
            has_given_up = selector.round_failed or self.remote.own.outage.has_failed_read
            return has_given_up or selector.awaits_group or bool(selector.why_paused())
        return needs_quorum and not self._connection.leader

    @property
    def has_moved(self) -> bool:
        return self._connection.is_handed_over

    def destination(self) -> str:
        return str(self.query("destination").value)

    def fresh_revision(
        self, max_age: float, timeout: float | None, deadline: float, new_waiter: Callable[[], TaskWaiter] | None
    ) -> Generator[Any, Any, int]:
        """Return a revision that includes every write older than `max_age` seconds.

        If the attached member's copy may be older, wait up to `max_age` seconds for the leader to confirm it, then
        raise TooStale.
        """
        loop = self._loop
        started_at = loop.clock()
        answer = yield from self.query_steps(new_waiter, "revision", timeout=timeout, deadline=deadline)
        revision, nanoseconds = answer.value
        age = nanoseconds / NANOSECONDS if nanoseconds < NEVER else math.inf
        if age > max_age and self.leader() is not None:
            with suppress(Unavailable):
                deadline = min(deadline, loop.clock() + max_age)
                answer = yield from self.query_steps(new_waiter, "revision", deadline=deadline, linearizable=True)
                revision, age = answer.value[0], 0.0
        if age > max_age:
            raise too_stale(age, max_age)
        loop.post(partial(self.remote.connection.confirm, revision, started_at - age))
        return int(revision)

    def age(self) -> float:
        now = self._loop.clock()
        age = self._connection.age(now)
        return max(age, now - self.caches.fresh_at()) if self._has_caches else age

    def group_time(self) -> int:
        return self.remote.cluster_time

    def local_member(self) -> str | None:
        connection = self.remote.connection
        return connection.member_name if (connection.selector.attached_address or "").startswith("ipc://") else None

    def saw(self, revision: int) -> None:
        self.caches.saw(revision)

    # -- watching

    @property
    def awaits_group(self) -> bool:
        """Whether this is a worker of an elastic group that may not exist yet."""
        return self._connection.selector.awaits_group

    def watch(self, watch: Watch, from_revision: int | None, initial: bool) -> None:
        if not is_valid_key_text(watch.prefix):
            return  # no valid key has this prefix
        waiter = self._loop.waiter()

        def on_started(error: CoordError | None) -> None:
            if error is not None:
                waiter.done(error)
                return
            # The watch may have no event for earlier changes, so plain reads must include them. `doubt` is deferred,
            # because `remote.seen` includes those changes only at the end of this loop iteration.
            self.remote.defer(self.caches.doubt)
            self.remote.defer(waiter.done, None)

        place = BEGINNING
        if from_revision is not None:
            watch.begin_at(from_revision)
            place = (from_revision - 1, "", False)
        if self.awaits_group:
            # Applications open watches at startup, which must not fail while the group forms. All keys are new then.
            self._loop.post(partial(self._subscribe, watch, place, True, None))
            return
        self._loop.post(partial(self._subscribe, watch, place, initial, on_started))
        if lost_terms.wait(self._loop, waiter, self._caller.default_timeout):
            if isinstance(waiter.answer, CoordError):
                raise copy_error(waiter.answer)
        elif not watch.is_loading:
            raise self._caller.no_answer(True, None)
        elif initial and watch.conflates:
            self.caches.doubt()
            _log.warning(
                "The watch on prefix %r is still loading the existing keys, so its events are late.", watch.prefix
            )
        else:
            # The transfer may restart at a later revision, and this watch would miss the changes in between.
            raise Unavailable(
                f"The watch on prefix {watch.prefix!r} was not opened, because only some of the existing keys arrived "
                f"within {self._caller.default_timeout:g} s. The link may be too slow for that much data. Pass "
                "from_revision= to skip those keys, or watch a longer prefix. "
                + how_to_raise("default_timeout", self._caller.default_timeout, "To wait longer"),
                leader=self.leader(),
            )

    def detach(self, watch: Watch) -> Position | None:
        """Detach `watch` from the parent's client in a forked child. Return its position, or None if it has none."""
        stream = self.remote.subscriptions.detach(self._numbers.pop(watch, 0))
        return None if stream is None else Position(self.remote.identity.cluster_id, stream)

    def resume(self, watch: Watch, position: Position) -> None:
        """Resume `watch` from `position`, in the same way as after switching members. Does not block."""

        def begin() -> None:
            if not may_be_same_group(position.cluster_id, self.remote.identity.cluster_id):
                watch.end(IdentityError("The group has been recreated since this process forked. Open a new watch."))
            else:
                self._subscribe(watch, position.stream.place, False, None, position.stream)

        self._loop.post(begin)

    def _subscribe(
        self,
        watch: Watch,
        place: WatchPosition,
        initial: bool,
        on_started: Callable[[CoordError | None], None] | None,
        previous: KeySubscription | None = None,
    ) -> None:
        """Open the subscription for `watch`. Runs on the loop's thread."""
        loop, subscriptions = self._loop, self.remote.subscriptions
        number = 0

        def lost() -> None:
            if loop.running:
                loop.post(partial(subscriptions.drop, number))

        stream = subscriptions.watch(watch.prefix, place, WatchSink(watch, initial, watch.conflates, on_started, lost))
        if stream is not None:
            number = self._numbers[watch] = stream.number
            if previous is not None:
                stream.continue_from(previous)

    def unwatch(self, watch: Watch) -> None:
        def end() -> None:
            number = self._numbers.pop(watch, None)
            if number is not None:
                self.remote.subscriptions.drop(number)

        if self._loop.running:
            self._loop.post(end)

    def follow(self, prefix: str, changed: Callable[[], None], ended: Callable[[CoordError], None]) -> PrefixCopy:
        return _RemoteFollowing(self.remote, prefix, changed, ended)

    def peek(self, keys: Sequence[str], done: Callable[[dict[str, KeyRecord | None]], None]) -> None:
        def get(key: str) -> None:
            self._peek("get", (key,), lambda row: done({key: None if row is None else record_of(row)}))

        def on_page(page: Any) -> None:
            rows = {} if page is None else {row[0]: row for row in page[2]}
            self._peeked_rows = len(rows) or math.inf  # the client may lack the permission for the prefix
            done({key: record_of(rows[key]) for key in keys if key in rows})
            for key in keys:
                if key not in rows:
                    get(key)

        if (len(keys) - 1) * _ROWS_PER_QUERY > self._peeked_rows:
            prefix = common_prefix(keys)
            self._peek("range", (prefix, "", 0, True), on_page)
        else:
            for key in keys:
                get(key)

    def _peek(self, query_name: str, arguments: tuple[Any, ...], done: Callable[[Any], None]) -> None:
        def answered(answer: QueryResponse | CoordError) -> None:
            done(answer.value if isinstance(answer, QueryResponse) and answer.status == OK else None)

        self._loop.post(partial(self.remote.queries.add, Query(query_name, arguments, answered)))

    def observe(
        self, name: str, on_change: Callable[[LeaderInfo | None], None], ended: Callable[[CoordError], None]
    ) -> Callable[[], None]:
        return self.remote.subscriptions.observe(name, on_change, ended)

    # -- locks

    def lock(self, name: str, timeout: float | None = None) -> LockFacts:
        return _lock_facts(self.query("lock", name, timeout=timeout).value)

    def sessions(self, timeout: float) -> list[SessionRow]:
        deadline = self._caller.shared_deadline(self._loop, timeout)
        found: list[SessionRow] = []
        while rows := self.query("sessions", found[-1].id if found else 0, timeout=timeout, deadline=deadline).value:
            found += [SessionRow(*json.loads(row)) for row in rows]
        return found

    def lock_names(self, prefix: str) -> list[str]:
        found: list[str] = []
        more = True
        while more:
            names, more = self.query("locks", prefix, found[-1] if found else "").value
            found += names
        return found

    def locks(self, names: Sequence[str], timeout: float | None = None) -> list[tuple[str, LockFacts]]:
        query = partial(self.query, timeout=timeout, deadline=self._caller.shared_deadline(self._loop, timeout))
        answers: list[Any] = []
        while batch := names[len(answers) : len(answers) + BATCH_NAMES_MAX]:
            answers += query("lock_batch", NAME_SEPARATOR.join(name.encode() for name in batch)).value
        return list(zip(names, map(_lock_facts, answers), strict=True))

    def leader_info(self, name: str) -> LeaderInfo | None:
        return leader_info_of(self.query("leader", name).value)

    def is_held(self, hold: HoldName, linearizable: bool, timeout: float | None) -> bool:
        if not is_valid_key_text(hold.name):
            return False
        answer = self.query(
            "hold",
            hold.name,
            hold.session,
            hold.request,
            hold.token,
            hold.shared,
            timeout=timeout,
            linearizable=linearizable,
        )
        identity = self.remote.identity
        return hold.cluster == identity.cluster_id and bool(answer.value)

    # -- two-phase commit

    def pins(self, name: str) -> Sequence[tuple[str, int, bool]]:
        return tuple(self.query("pins", name).value)

    def stem(self, session: int, timeout: float) -> str | None:
        stem: str | None = self.query("stem", session, timeout=timeout).value[0]
        return stem

    def transaction(self, id: str, timeout: float) -> Row:
        return tuple(self.query("transaction", id, timeout=timeout, linearizable=True).value)

    def transactions(self, after: str, timeout: float) -> Sequence[Row]:
        return tuple(self.query("transactions", after, timeout=timeout, linearizable=True).value)

    def await_decision(self, id: str, deadline: float) -> bool:
        try:
            self.query("decided", id, deadline=deadline)
        except Unavailable:
            return False
        return True

    # -- registers

    def operate(self, kind: int, key: str, value: bytes, number: int, deadline: float) -> tuple[Answered | None, Later]:
        ticket = next(self._tickets)

        def later(until: float) -> Answered | None:
            try:
                return tuple(self.query("outcome", ticket, deadline=until).value)
            except Unavailable:
                return None

        try:
            arguments = ticket, kind, key, value, number
            reply = self.query("register", *arguments, deadline=deadline, once=kind in WRITES)
            answer = reply.value if reply.status == OK else None  # the member refuses invalid arguments
        except OutcomeUnknown:
            return None, later
        except Unavailable:
            answer = None
        return answer or (UNSENT, 0, b"", 0), later

    # -- the group

    def leader(self) -> str | None:
        return self.remote.connection.leader or None

    def is_ready(self) -> bool:
        return self.remote.connection.selector.attached_address is not None and bool(self.remote.connection.leader)

    def lacks_majority(self) -> bool:
        return self.is_rejected

    @property
    def is_rejected(self) -> bool:
        """Whether all addresses have failed to connect, and at least one of them rejected this client.

        A rejection means that the address belongs to another group, or that CURVE authentication failed.
        """
        connection = self.remote.connection
        return (
            connection.selector.attached_address is None
            and connection.selector.round_failed
            and bool(connection.foreign_addresses or connection.denied)
        )

    def no_answer(self, unsent: bool, seconds: float) -> CoordError:
        connection, name, group = self.remote.connection, self._caller.name, self._caller.group
        leader = connection.leader or None
        why = self.why_no_answer()
        if connection.selector.attached_address is None:
            if unsent and connection.denied and self.is_rejected:
                return AuthenticationError(
                    f"client {name!r} and the members do not trust each other's keys: {connection.selector.report()}"
                )
            if unsent and self.is_rejected:
                return IdentityError(
                    f"client {name!r} expects group {group!r}, but every member that responds belongs to another group "
                    f"or to a new group with that name: {connection.selector.report()}. Check group= and the addresses."
                )
            if unsent and connection.interrupted:
                return HandshakeFailed(*timeout_error(unsent, seconds, why, leader).args, leader=leader)
        return timeout_error(unsent, seconds, why, leader)

    def group_facts(self, timeout: float) -> GroupFacts:
        """Return the attached member's facts."""
        facts: GroupFacts = json.loads(self.query("health", timeout=timeout).value)
        return facts

    def why_no_answer(self) -> str:
        connection = self.remote.connection
        member = f"member {connection.member_name!r}"
        if connection.selector.attached_address is None:
            return f"no member of group {self._caller.group!r} can be reached: {connection.selector.report()}"
        if reason := connection.selector.why_paused() or self.diagnosis.reason:
            return reason
        if not connection.leader:
            return f"{member} has no known Raft leader; an election is in progress or it cannot reach a quorum"
        if reason := self.remote.shed_reason:
            return f"{member} has not answered, and refused an earlier request ({LIMITS.get(reason, reason)})"
        if connection.member_is_lagging():
            return f"{member} has not answered, and is behind its Raft leader (`coord status` shows its progress)"
        return f"{member} has not answered"

    def transfer(self, to: str | None, timeout: float | None) -> None:
        answer = self.query_leader("transfer", to or "", timeout=timeout)
        if answer.status == REFUSED:
            raise Unavailable(f"Raft leadership was not handed over: {answer.value}", leader=self.leader())

    def change(self, kind: str, name: str, address: str, learner: bool, force: bool, timeout: float | None) -> None:
        flags = LEARNER * learner | FORCE * force
        answer = self.query_leader("change", kind, name, address, flags, timeout=timeout)
        if answer.status == REFUSED and answer.value:
            raise MembershipError(str(answer.value))

    def history(self, timeout: float | None) -> list[tuple[float | None, int, str, str]]:
        rows = self.query("history", timeout=timeout).value
        return [(None if ago < 0 else ago / NANOSECONDS, term, leader, reason) for ago, term, leader, reason in rows]


class RemoteReader:
    """Implements `coord._client.view.ConfigReader` by querying the attached member, except for cached keys."""

    def __init__(
        self, view: RemoteView, timeout: float | None, *, linearizable: bool = False, min_index: int = 0
    ) -> None:
        self._view = view
        self._timeout = timeout
        self._linearizable = linearizable
        self._min_index = min_index
        self._is_plain = not linearizable and not min_index

    def refresh(self, max_age: float, new_waiter: Callable[[], TaskWaiter] | None) -> steps.Steps:
        """Make the reads include every write that is older than `max_age` seconds, or raise TooStale."""
        view = self._view
        deadline = view._caller.shared_deadline(view._loop, self._timeout)
        revision = yield from view.fresh_revision(max_age, self._timeout, deadline, new_waiter)
        self._timeout = time_left(deadline, view._loop.clock())
        self._min_index = max(self._min_index, revision)
        self._is_plain = not self._min_index

    @property
    def revision(self) -> int:
        revision = int(self._query("revision").value[0])
        self._view.caches.saw(revision)
        return revision

    def __len__(self) -> int:
        return self.count("")

    def count(self, prefix: str) -> int:
        """Return the number of keys that start with `prefix`."""
        count = int(self._query("count", prefix).value)
        self._view.caches.doubt()
        return count

    def count_except(self, prefix: str) -> int:
        count = int(self._query("count_except", "", prefix).value)
        self._view.caches.doubt()
        return count

    def value(self, key: str) -> bytes | None:
        if self._is_plain and type(key) is str and (answer := self._view.remembered(key)):
            row: KeyRow | None = answer.value
            return None if row is None else row[1]
        record = self.get(key)
        return None if record is None else record.value

    def get(self, key: str) -> KeyRecord | None:
        if self._is_plain and type(key) is str and (answer := self._view.remembered(key)):
            return None if answer.value is None else record_of(answer.value)
        if not key or not is_valid_key_text(key):
            return None
        if (mirror := self._cached(key)) is not None:
            return self._record_read(mirror.copy.get(key), mirror)
        row = self._read("get", plain(key)).value
        if row is None:
            self._view.caches.doubt()
            return None
        self._view.caches.saw(row[2])
        return record_of(row)

    def range(self, prefix: str = "") -> tuple[int, list[tuple[str, KeyRecord]]]:
        if (mirror := self._cached(prefix)) is not None:
            return self._record_read(mirror.copy.range(prefix), mirror)
        return self._range(prefix, values=True)

    def keys(self, prefix: str = "") -> list[str]:
        if (mirror := self._cached(prefix)) is not None:
            return self._record_read(mirror.copy.keys(prefix), mirror)
        return [key for key, _ in self._range(prefix, values=False)[1]]

    def job_records(self, prefix: str, selection: str) -> list[tuple[str, KeyRecord]]:
        """Return the result of the "job_records" query."""
        found: list[tuple[str, KeyRecord]] = []
        has_more = is_valid_key_text(prefix)
        while has_more:
            has_more, rows = self._query("job_records", prefix, selection, found[-1][0] if found else "").value
            found += [(row[0], record_of(row)) for row in rows]
        self._view.caches.doubt()
        return found

    def _record_read[T](self, found: T, mirror: KeyMirror) -> T:
        """Record the revision of `mirror`, the cache that served a read. Return `found` unchanged.

        This keeps later reads from other caches from returning older data.
        """
        self._view.caches.saw(mirror.changed_at)
        return found

    def _range(self, prefix: str, *, values: bool) -> tuple[int, list[tuple[str, KeyRecord]]]:
        """Read a range from the attached member. If `values` is false, the records have empty values."""
        if not is_valid_key_text(prefix):
            return self.revision, []
        for _ in range(_RANGE_TRIES):
            found = self._pages(prefix, values)
            if found is not None:
                self._view.caches.saw(found[0])
                return found
        raise Unavailable(
            f"the keys under {prefix!r} change faster than they can be read at one revision. Use a longer prefix."
        )

    def _pages(self, prefix: str, values: bool) -> tuple[int, list[tuple[str, KeyRecord]]] | None:
        """Read a range in pages at a single revision. Return None if the member has compacted that revision."""
        found: list[tuple[str, KeyRecord]] = []
        after, revision, left = "", 0, 1
        while left:
            arguments = "range", prefix, after, revision, values
            answer = self._query(*arguments, confirms=False) if after else self._read(*arguments)
            if answer.status == COMPACTED:
                return None
            revision, left, rows = answer.value
            found += [(row[0], record_of(row)) for row in rows]
            if rows:
                after = rows[-1][0]
            elif left:
                return None
        return revision, found

    def _cached(self, text: str) -> KeyMirror | None:
        if self._linearizable:
            return None
        self._view._loop.check()
        return self._view.caches.copy_of(text, self._min_index)

    def _read(self, query_name: str, *arguments: Any) -> QueryResponse:
        """Like `_query`, but a plain read may use a remembered answer."""
        if self._is_plain:
            return self._view.local_reads.read(self._query, query_name, *arguments)
        return self._query(query_name, *arguments)

    def _query(self, query_name: str, *arguments: Any, confirms: bool = True) -> QueryResponse:
        """Ask the member. Pass `confirms=False` for a query at a fixed revision, which need not wait for the leader."""
        return self._view.query(
            query_name,
            *arguments,
            timeout=self._timeout,
            linearizable=self._linearizable and confirms,
            min_index=self._min_index,
        )


class _Unanswered(Exception):
    """Raised by a `_TaskReader` instead of waiting. The arguments are the query's name and its arguments."""


class _TaskReader(RemoteReader):
    """Lets a task use the methods of `RemoteReader`, which would block.

    A method that needs a query raises `_Unanswered`. The task awaits the answer, and calls the method again.
    """

    #: The answer to the next query.
    _answer: QueryResponse | None = None
    _is_on_thread = False

    def apply[T](self, look: Look[T], new_waiter: Callable[[], TaskWaiter]) -> steps.Steps:
        mirror = None if look.prefix is None else self._cached(look.prefix)
        if mirror is None or not is_long(look, mirror.copy):
            try:
                look(self)
                return
            except _Unanswered as unanswered:
                name, arguments = unanswered.args
            answer = self._answer = yield from self._ask(name, arguments, new_waiter)
            if name != "range" or (answer.status == OK and not answer.value[1]):  # which counts the keys of later pages
                look(self)
                return
        self._is_on_thread = True
        yield partial(look, self)

    def _ask(
        self, name: str, arguments: tuple[Any, ...], new_waiter: Callable[[], TaskWaiter]
    ) -> Generator[Any, Any, QueryResponse]:
        view, remember = self._view, None
        if self._is_plain and name != "revision":
            name, remember = view.local_reads.track(name, arguments[0], arguments[1:])
        return view.query_steps(
            new_waiter,
            name,
            *arguments,
            timeout=self._timeout,
            linearizable=self._linearizable,
            min_index=self._min_index,
            remember=remember,
        )

    def _read(self, query_name: str, *arguments: Any) -> QueryResponse:
        if self._is_plain and not self._answer and (answer := self._view.local_reads.find(arguments[0], arguments[1:])):
            return answer
        return self._query(query_name, *arguments)

    def _query(self, query_name: str, *arguments: Any, confirms: bool = True) -> QueryResponse:
        answer, self._answer = self._answer, None
        if answer is None and not self._is_on_thread:
            raise _Unanswered(query_name, arguments)
        return answer or super()._query(query_name, *arguments, confirms=confirms)


class _RemoteFollowing:
    """A client's cached copy of the keys that a recipe watches. Used only on the loop's thread."""

    def __init__(
        self, remote: Remote, prefix: str, changed: Callable[[], None], ended: Callable[[CoordError], None]
    ) -> None:
        self._remote = remote
        self._mirror = mirror = KeyMirror(lambda: remote.defer(changed), ended)
        self._stream = remote.subscriptions.watch(prefix, BEGINNING, mirror)

    @property
    def store(self) -> ConfigStore | None:
        return self._mirror.store

    def includes(self, revision: int) -> bool:
        return self._mirror.includes(revision)

    def close(self) -> None:
        if self._stream is not None:
            self._remote.subscriptions.drop(self._stream.number)


def is_valid_key_text(text: str) -> bool:
    """Return whether `text` is valid UTF-8 and short enough to be a key, a lock name or a prefix."""
    try:
        return isinstance(text, str) and len(text) <= KEY_BYTES_MAX and len(text.encode()) <= KEY_BYTES_MAX
    except UnicodeEncodeError:
        return False


def _check_arguments(arguments: Sequence[Any]) -> None:
    """Validate query arguments on the caller's thread, where an error can still be raised to the caller."""
    for argument in arguments:
        if isinstance(argument, str) and not is_valid_key_text(argument):
            raise ValueError(f"{argument!r:.100} is longer than {KEY_BYTES_MAX} bytes in UTF-8 or is invalid Unicode")


def _lock_facts(answer: Sequence[Any]) -> LockFacts:
    time, ready, permits, holders, queue, delays, pins, waiting, *cached = answer
    return LockFacts(
        time,
        ready,
        permits,
        [HoldRecord(*row) for row in holders],
        [Waiting(*row) for row in queue],
        {slot: (not_before, shared, owner) for slot, not_before, shared, owner in delays},
        waiting - len(queue),
        tuple(cached),
        pins,
    )


def _nothing(argument: object) -> None:
    return None


def record_of(row: KeyRow) -> KeyRecord:
    _, value, revision, created, version, session, expires_at = row
    assert value is not None, "a range must not contain a deleted key"
    return KeyRecord(value, revision, created, version, session, expires_at, 0)
