"""The state machine, which applies committed commands in order and reaches the same state on every member.

Drivers use the state through this module. `coord._consensus.machine.commands` defines the commands,
`coord._consensus.machine.replies` the replies. Only one thread may use the machine, except for the thread-safe methods
of `store` and `locks`.
"""

from collections.abc import Iterable

import msgpack

from coord._consensus.machine import (
    command_checks,
    commands,
    fields,
    gate_commands,
    key_commands,
    lock_commands,
    move,
    quotas,
    replies,
    transaction_commands,
)
from coord._consensus.machine.cluster_clock import ClusterClock
from coord._consensus.machine.commands import BadCommand, Command
from coord._consensus.machine.history import BYTES_MAX, REVISIONS_MAX, ChangeHistory
from coord._consensus.machine.job_usage import JOB_STEM
from coord._consensus.machine.limits import Limits, read_limits
from coord._consensus.machine.lock_table import LockEvent
from coord._consensus.machine.overwrites import Overwrites
from coord._consensus.machine.records import CHANGE_OVERHEAD_BYTES, KeyChange, Write, changes_of
from coord._consensus.machine.replies import Reply
from coord._consensus.machine.roster import Roster, read_roster
from coord._consensus.machine.sessions import CLOSED, EXPIRED, SUPERSEDED, SessionRecord
from coord._consensus.machine.shared_state import SharedState
from coord._consensus.machine.state_snapshot import MachineState, StateCapture, read_state

#: The maximum keys removed per tick, so that a tick never stalls the driver. If more are due, another tick follows.
TICK_KEYS_MAX = 1000
#: The same limit for expired lock-delays and expired holds.
TICK_LOCKS_MAX = 1000

#: The number of log indexes for which hash reports are kept.
HASH_REPORTS_MAX = 4

#: The first bytes of every put: an array of nine fields, and the operation number.
_PUT_PREFIX = bytes([0x99, commands.PUT])
#: The last bytes of a plain put: not ephemeral, no TTL, any revision.
_PLAIN_PUT_SUFFIX = b"\xc2\x00\xff"
_unpackb = msgpack.unpackb

#: (session, sequence, reply): a command's identity and its reply. Sequence 0 is the command that opens the session.
type Outcome = tuple[int, int, Reply]


class Machine(SharedState):
    """The replicated state. It passes each command to the module that applies it.

    The state is a function of the commands applied so far and their indexes, terms and times. The exceptions are
    `hash_reports`, `complex_commands`, `history`, `pending_changes` and the events, which record this member's
    local observations.
    """

    def __init__(
        self,
        limits: Limits | None = None,
        *,
        history_revisions: int = REVISIONS_MAX,
        history_bytes: int = BYTES_MAX,
    ) -> None:
        """Create an empty state.

        `limits` must be the same on all members, so callers normally omit it and replicate the limits with
        `commands.set_limits`. The history size can differ between members.
        """
        super().__init__(Limits() if limits is None else limits, ChangeHistory(history_revisions, history_bytes))
        #: The index of the last applied entry. It is updated together with the state, on one thread (pitfall 44).
        #: It changes last, because a thread that has seen an index expects to read that entry's writes.
        self.applied_index = 0
        #: Index of the entry that set the limits, 0 before the first.
        self.limits_index = 0
        #: The state hash that each member reported, for the last few reported indexes. Not part of the replicated
        #: state.
        self.hash_reports: dict[int, dict[str, int]] = {}
        self.hash_report_count = 0
        #: Incremented by everything except plain puts, which affect no session, lock or timer.
        self.complex_commands = 0
        self.roster = Roster()
        self._set_move(move.NO_MOVE)

    # -- queries for the driver

    @property
    def epoch(self) -> int:
        """The prefix of every fencing token. It is 0 until it is first set, and no lock is granted until then."""
        return self.locks.epoch

    @property
    def token_base(self) -> int:
        """A grant's token minus its log index. Unlike `epoch`, it rises with every recovery."""
        return self.locks.token_base

    @property
    def token(self) -> int:
        """The highest fencing token that can have been granted so far."""
        return self.locks.token_base + self.applied_index

    def has_session(self, session: int) -> bool:
        """Return whether `session` is live."""
        return session in self.session_table.live

    def session_ttls(self) -> dict[int, tuple[str, int]]:
        """Return the (owner, ttl in nanoseconds) of each live session."""
        return {session.id: (session.owner, session.ttl) for session in self.session_table.live.values()}

    def session_of(self, owner: str) -> int:
        """Return the live session of `owner`, or 0 if it has none."""
        return self.session_table.owners.get(owner, 0)

    def remembered_reply(self, session: int, sequence: int) -> Reply | None:
        """Return a command's cached reply. Return None if the command has not been applied, its reply was acknowledged,
        or its session has ended."""
        found = self.session_table.live.get(session)
        return None if found is None else found.replies.get(sequence)

    @property
    def state_hash(self) -> int:
        """A 64-bit hash of the state. At a given log index it is the same on all members, unless a member has diverged
        (pitfall 52)."""
        return self._state().digest()

    def next_due(self) -> int | None:
        """Return the cluster time at which the next tick is needed, or None."""
        keys, locks = self.store.next_due(), self.locks.next_due()
        return keys if locks is None else locks if keys is None else min(keys, locks)

    @property
    def compacted(self) -> int:
        """The oldest revision that `changes_since` can resume from."""
        return self.history.compacted

    def changes_since(self, revision: int) -> list[KeyChange] | None:
        """Return the changes after `revision`, oldest first, or None if some of those changes have been compacted."""
        found = self.history.since(revision)
        if found is None:
            return None
        return [change for number, writes in found for change in changes_of(number, writes, False)]

    def take_changes(self) -> list[KeyChange]:
        """Return and clear the pending changes, oldest first. Call this in every loop iteration, so that changes do not
        accumulate."""
        pending, self.pending_changes = self.pending_changes, []
        return [change for number, writes, resync in pending for change in changes_of(number, writes, resync)]

    def drop_changes(self) -> bool:
        """Discard the pending changes, and return whether there were any."""
        pending, self.pending_changes = self.pending_changes, []
        return bool(pending)

    def take_session_events(self) -> list[tuple[int, str]]:
        """Return and clear the pending (session, event) pairs. Call this in every loop iteration."""
        return self.session_table.take_events()

    def take_lock_events(self) -> list[LockEvent]:
        """Return and clear the pending lock events, oldest first. Call this in every loop iteration."""
        return self.locks.take_events()

    # -- applying

    def apply(self, index: int, term: int, time: int, payload: bytes) -> Outcome | None:
        """Apply the command at log index `index`. `time` is the leader's timestamp, in nanoseconds of cluster time.

        Returns the command's identity and reply, or None if no session is waiting for a reply. An invalid payload never
        raises, and changes only the applied index and the clock. `index` must directly follow `applied_index`.
        """
        assert index == self.applied_index + 1, f"entry {index} does not directly follow {self.applied_index}"
        if time > self.clock.now:
            self.clock.advance(time)
        outcome = None
        if payload[:2] == _PUT_PREFIX and len(payload) <= self._plain_bytes:
            outcome = self._put_plain(index, payload)
        if outcome is None:
            outcome = self._apply_any(index, term, payload)
        self.applied_index = index
        return outcome

    def apply_decoded(self, index: int, time: int, command: Command) -> Outcome:
        """Like `apply`, for a session's command that `command_checks.decode` has returned."""
        assert index == self.applied_index + 1, f"entry {index} does not directly follow {self.applied_index}"
        self.clock.advance(time)
        self.complex_commands += 1
        outcome = self._apply_in_session(index, command)
        self.applied_index = index
        return outcome

    def replay(self, runs: Iterable[tuple[int, int, Iterable[bytes]]]) -> None:
        """Apply a series of entries without returning replies or recording changes. This is twice as fast as `apply`.

        `runs` yields (term, time, payloads). The history is cleared.
        """
        index, overwrites = self.applied_index, None
        for term, time, payloads in runs:
            self.clock.advance(time)
            for payload in payloads:
                index += 1
                if payload[:2] == _PUT_PREFIX and len(payload) <= self._plain_bytes:
                    overwrites = overwrites or Overwrites(self.store, self.limits)
                    if self._put_plain(index, payload, overwrites):
                        continue
                if overwrites is not None:
                    overwrites.commit()
                    overwrites = None
                self._apply_any(index, term, payload)
        if overwrites is not None:
            overwrites.commit()
        self.applied_index = index
        self.history.reset(self.store.revision)
        self.drop_changes()

    def _apply_any(self, index: int, term: int, payload: bytes) -> Outcome | None:
        """Apply a command of any kind."""
        self.complex_commands += 1
        try:
            command = command_checks.decode(payload, self.protocol)
        except BadCommand as error:
            waiter = command_checks.sender(payload)
            return None if waiter is None else (*waiter, (replies.BAD_COMMAND, str(error)))
        operation = command[0]
        if operation >= commands.CLOSE_SESSION:
            return self._apply_in_session(index, command)
        if operation == commands.OPEN_SESSION:
            return command[1], 0, self._open_session(index, command)
        if operation == commands.EXPIRE_SESSION:
            self._expire_session(index, term, command)
        elif operation == commands.TICK:
            self._tick(index)
        elif operation in gate_commands.OPERATIONS:
            gate_commands.apply(self.locks, self.sessions, index, self.clock.now, command)
        elif operation == commands.REPORT_HASH:
            self._report_hash(command)
        elif operation == commands.SET_ID_PREFIX:
            _, self.transactions.id_prefix = command
        elif operation == commands.SET_ROSTER:
            if command[1] == self.roster.epoch + 1:
                self.roster = read_roster(command[1:])
        else:
            assert operation == commands.SET_LIMITS, f"no handler for operation {operation}"
            self._set_limits(index, command)
        return None

    def skip(self, index: int, time: int) -> None:
        """Skip entries up to `index` that contain no command, such as no-ops and membership changes."""
        assert index >= self.applied_index, f"cannot skip back to index {index} from {self.applied_index}"
        self.applied_index = index
        self.clock.advance(time)

    def _apply_in_session(self, index: int, command: Command) -> Outcome:
        """Apply a session's command exactly once. A duplicate gets the cached reply, or STALE if the reply was already
        acknowledged (pitfall 51)."""
        operation, id, sequence, low_water = command[: fields.ARGUMENTS]
        session = self.session_table.live.get(id)
        if session is None:
            return id, sequence, replies.ENDED_REPLY
        remembered = session.replies.get(sequence)
        if remembered is not None:
            return id, sequence, remembered
        if sequence <= session.low_water:
            return id, sequence, replies.STALE_REPLY
        if low_water > session.low_water:
            session.acknowledge(low_water)
        if operation == commands.MOVE:
            self._set_move(move.step(self, self.move, index, command))
            reply = move.reply(self, self.move, index, self.roster.epoch)
        elif self.move.stage != commands.OPEN and move.is_refused(self, command):
            reply = replies.BAD_COMMAND, replies.MOVES_TO, self.move.to
        elif operation == commands.PUT:
            reply = key_commands.put(self, session, index, command)
        elif operation == commands.DELETE:
            reply = key_commands.delete(self, session, index, command)
        elif operation == commands.TRANSACTION:
            reply = key_commands.transaction(self, session, index, command)
        elif operation == commands.REVOKE:
            reply = lock_commands.revoke(self.locks, self.sessions, index, self.clock.now, command)
        elif operation >= commands.ACQUIRE:
            refusal = quotas.lock_refusal(self, session, command)
            reply = refusal or lock_commands.apply(self.locks, session, self.limits, index, self.clock.now, command)
        elif operation == commands.RENEW_KEY:
            reply = key_commands.renew(self, session, index, command)
        elif operation == commands.DELETE_PREFIX:
            reply = key_commands.delete_prefix(self, session, index, command)
        elif operation >= commands.COMMIT:
            reply = transaction_commands.apply(self, session, index, command)
        else:
            assert operation == commands.CLOSE_SESSION, f"no handler for operation {operation}"
            return id, sequence, (replies.OK, index, self._end_session(index, session, CLOSED))
        session.remember(sequence, reply)
        self.session_table.touch(session)
        return id, sequence, reply

    def _put_plain(self, index: int, payload: bytes, overwrites: Overwrites | None = None) -> Outcome | None:
        """Apply an unconditional put on the fast path, which is twice as fast as the general path.

        Most entries are plain puts, which have no condition, TTL or owning session. Returns None without changing
        anything if the command is not a plain put or would be rejected; the general path then handles it. If
        `overwrites` is given, it buffers the put instead of the store and the history.
        """
        try:
            _, id, sequence, low_water, key, value, ephemeral, ttl, expected = _unpackb(payload, use_list=False)
            session = self.session_table.live[id]
            if not (
                type(id) is type(sequence) is type(low_water) is type(ttl) is type(expected) is int
                and type(key) is str
                and type(value) is bytes
                and ephemeral is False
                and ttl == 0
                and expected == commands.ANY
                and 0 <= low_water < sequence <= commands.SIGNED_MAX
                and sequence - low_water <= commands.WINDOW
                and sequence > session.low_water
                and sequence not in session.replies
                and 0 < len(key) <= commands.KEY_BYTES_MAX
                and key.isascii()
                and JOB_STEM not in key
                and not self.transactions.intent_bytes
            ):
                return None
        except ValueError, TypeError, KeyError, msgpack.UnpackException:
            return None
        if overwrites is None:
            writes = self.store.put_plain(index, key, value, self.limits)
            if writes is None:
                return None
            before = writes[0][1]
            size = CHANGE_OVERHEAD_BYTES + len(key) + len(value)
            self.history.add(index, writes, size if before is None else size + len(before[fields.ROW_VALUE]))
            self.pending_changes.append((index, writes, False))
        elif not overwrites.put(index, key, value):
            return None
        if low_water > session.low_water:
            session.acknowledge(low_water)
        reply = (replies.OK, index, 1)
        session.replies[sequence] = reply
        self.session_table.touch(session)
        return id, sequence, reply

    # -- sessions, clock, limits

    def _open_session(self, index: int, command: Command) -> Reply:
        _, id, owner, instance, ttl, replaces, gone = command
        table = self.session_table
        session = table.live.get(id)
        if session is not None:
            if (session.owner, session.instance) != (owner, instance):
                return (replies.SESSION_ID_IN_USE,)
            return replies.OK, session.opened, 0
        if id in table.ended:
            return replies.ENDED_REPLY
        older = table.live.get(table.owners.get(owner, 0))
        if older is not None and older.id != replaces:
            return replies.OWNER_IN_USE, older.id
        if (refusal := quotas.session_refusal(self, owner, ttl, older is not None)) is not None:
            return refusal
        if older is not None:
            self._end_session(index, older, SUPERSEDED, gone)
        table.add(SessionRecord(id, owner, instance, ttl, index))
        return replies.OK, index, 0

    def _expire_session(self, index: int, term: int, command: Command) -> None:
        _, id, proposer_term = command
        session = self.session_table.live.get(id)
        if session is not None and proposer_term == term:
            self._end_session(index, session, EXPIRED)

    def _end_session(self, index: int, session: SessionRecord, event: str, gone: bool = True) -> int:
        """End `session`, delete its ephemeral keys in a single revision, and return the number of deleted keys.

        Its locks pass to the next waiters, or enter a lock-delay if its process may still be running. `gone` means that
        the process is known to have stopped.
        """
        writes: list[Write] = [(key, self.store.row(key), None) for key in sorted(session.keys)]
        writes = quotas.with_ending_key(self, session, writes)
        key_commands.commit(self, index, writes)
        if session.requests:
            delayed = event == EXPIRED or not gone
            self.locks.end_session(session.id, session.requests.items(), delayed, index, self.clock.now)
            session.requests.clear()
        self.session_table.end(session, index, event)
        transaction_commands.session_ended(self, session)
        return len(writes)

    def _tick(self, index: int) -> None:
        due = self.store.take_due(self.clock.now, TICK_KEYS_MAX)
        writes: list[Write] = [(key, self.store.row(key), None) for key in due]
        key_commands.commit(self, index, writes)
        self.locks.tick(index, self.clock.now, TICK_LOCKS_MAX)
        expired = self.locks.expire(index, self.clock.now, TICK_LOCKS_MAX)
        for session, request in expired + self.locks.end_recalls(index, self.clock.now, TICK_LOCKS_MAX):
            del self.session_table.live[session].requests[request]

    def _report_hash(self, command: Command) -> None:
        _, owner, index, state_hash = command
        reports = self.hash_reports
        self.hash_report_count += 1
        reports.setdefault(index, {})[owner] = state_hash
        if len(reports) > HASH_REPORTS_MAX:
            del reports[min(reports)]

    def _set_limits(self, index: int, command: Command) -> None:
        _, replaces, row = command
        if replaces == self.limits_index:
            self.limits = read_limits(row)
            self.limits_index = index

    def _set_move(self, now: move.Move) -> None:
        self.move = now
        #: The size limit for the fast path. Setting it to 0 disables that path in a closed group without an extra
        #: check.
        self._plain_bytes = commands.HARMLESS_BYTES if now.stage == commands.OPEN else 0

    # -- snapshots

    def _state(self) -> MachineState:
        return MachineState(
            self.applied_index,
            self.clock.now,
            self.limits,
            self.limits_index,
            self.session_table,
            self.store,
            self.locks,
            self.transactions,
            self.roster,
            self.move,
        )

    def capture(self) -> StateCapture:
        """Capture the current state, so that another thread can encode it later. This takes about 25 ns per key and
        150 ns per lock."""
        return StateCapture(self._state())

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a snapshot. If the snapshot is damaged or older than the current state, raise
        ValueError and change nothing.

        For a large state, call `state_snapshot.read_state` on another thread and pass the result to `install`.
        """
        self.install(read_state(chunks))

    def become(self, other: Machine) -> None:
        """Like `install`, but take over the state and the history of `other`, which must not be used afterwards."""
        self.install(other._state())
        self.protocol, self.history = other.protocol, other.history

    def install(self, state: MachineState) -> None:
        """Take ownership of `state` and make it the current state. Raises ValueError if `state` is older than the
        current state.

        Watches receive the differences as changes with `resync` set. Puts keep their revisions, and deletes get the new
        state's revision because their own is not recorded. No revision is lower than one already delivered. The history
        is cleared.
        """
        if state.index < self.applied_index:
            raise ValueError(
                f"The snapshot at index {state.index} is older than the state at index {self.applied_index}, so "
                "watches and readers would go back in time. Restore it into a new state machine instead."
            )
        self.pending_changes.extend((number, writes, True) for number, writes in self.store.differences(state.store))
        self.complex_commands += 1
        state.sessions.follow(self.session_table)
        self.history.reset(max(self.store.revision, state.store.revision))
        self.session_table = state.sessions
        self.clock = ClusterClock(state.time)
        self.limits, self.limits_index = state.limits, state.limits_index
        self.store.become(state.store)
        self.locks.become(state.locks)
        self.transactions, self.roster = state.transactions, state.roster
        self._set_move(state.move)
        self.applied_index = state.index


def is_plain_put(payload: bytes) -> bool:
    """Return whether `payload` looks like an unconditional put. Almost every such put creates a revision."""
    return payload.startswith(_PUT_PREFIX) and payload.endswith(_PLAIN_PUT_SUFFIX)
