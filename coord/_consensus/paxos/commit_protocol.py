"""One member's messages, timers and records for three-phase commits. The protocol rules are in `three_phase`.

A participant discards a transaction once all participants have finished their branches. For each transaction
coordinator, it keeps the highest sequence number (`order`) that it has discarded, and responds GONE for any unknown
transaction up to that number. Either all participants have finished that transaction, or this participant will never
vote for it. An undecided participant therefore treats GONE as an abort.
"""

import math
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from coord._consensus.machine.roster import is_majority
from coord._consensus.paxos import fields
from coord._consensus.paxos import three_phase as rules
from coord._consensus.paxos.context import COMMIT_DROPPED, COMMIT_ROW, PaxosContext, Row
from coord._consensus.paxos.messages import COMMIT_STEP, Message
from coord._consensus.paxos.synod import ZERO, Ballot, parts_of
from coord._consensus.paxos.three_phase import ABORT, ASKED, COMMIT, FIRST, YES, ParticipantState

#: Protocol steps. The value of ASK is the work, and the value of REFUSE is the reason. OUTCOME requests DONE or GONE.
ASK, VOTE, PREPARE, PROMISE, ACCEPT, ACCEPTED, OUTBID, REFUSE, OUTCOME, DONE, GONE = range(11)
RECORDS_MAX = 10_000
#: In seconds: the retry interval, the minimum silence before a participant takes over, and the maximum retry interval.
_REPEAT, _SILENCE, _REPEAT_MAX = 0.25, 1.0, 30.0
_OUTCOMES_KEPT = 10_000


class Resources(Protocol):
    """Runs a transaction's work on its resources, using background threads."""

    def prepare(self, id: str, work: bytes) -> None:
        """Prepare the work, then call `CommitProtocol.vote`."""

    def finish_branches(self, id: str, committed: bool) -> None:
        """Finish all reachable branches, including those of other participants, then call `CommitProtocol.finished`."""


class CommitHost(Resources, Protocol):
    def blocked(self, id: str) -> None: ...


@dataclass(slots=True, eq=False, repr=False)
class CommitRecord:
    id: str
    order: int
    #: The transaction coordinator is listed first.
    participants: tuple[int, ...]
    state: ParticipantState = field(default_factory=ParticipantState)
    #: This participant's branches that are prepared and not finished.
    pending: tuple[str, ...] = ()
    # The remaining fields are not persisted.
    since: float = 0.0
    due: float = -math.inf
    repeats: int = 0
    blocked: bool = False
    reason: str = ""
    #: The round that this participant leads: its step, ballot, and the value for each participant; and their answers.
    round: tuple[int, Ballot, Mapping[int, bytes]] | None = None
    answers: dict[int, Any] = field(default_factory=dict)
    #: On the transaction coordinator: the deadline for votes, and the callback for the outcome.
    deadline: float = math.inf
    on_outcome: Callable[[Any], None] | None = None
    done: set[int] = field(default_factory=set)

    def row(self) -> Row:
        return COMMIT_ROW, self.id, self.order, self.participants, *self.state, self.pending


class CommitProtocol:
    def __init__(self, context: PaxosContext, host: CommitHost) -> None:
        self._context, self._host = context, host
        self.records: dict[str, CommitRecord] = {}
        #: The outcomes of the most recently removed records, with their removal times. Not included in snapshots.
        self._outcomes: OrderedDict[str, tuple[bytes, float]] = OrderedDict()
        #: Every commit that was evicted from `_outcomes` was decided before this time.
        self.horizon = -math.inf
        self._floors: dict[int, int] = {}

    def outcome(self, id: str) -> bytes | None:
        """Return the transaction's phase on this member, or None if it is unknown. Any thread may call this."""
        record = self.records.get(id)
        return self._outcomes.get(id, (None,))[0] if record is None else record.state.phase

    def unfinished(self) -> list[CommitRecord]:
        """Return the unfinished transactions, which may still hold row locks on this member.

        Any thread may call this.
        """
        return [one for one in list(self.records.values()) if one.pending or not one.state.is_decided]

    # -- on disk

    def apply(self, row: Row) -> None:
        if row[0] == COMMIT_ROW:
            _, id, order, participants, phase, cell, pending = row
            # Work that had not been voted on was lost when its process exited.
            state = ParticipantState(ABORT if phase == ASKED else phase, cell)
            self.records[id] = CommitRecord(id, order, participants, state, pending, self._context.now)
        else:
            _, id, coordinator, order = row
            if id in self.records:
                self._remember(self.records[id])
                del self.records[id]
            self._floors[coordinator] = max(order, self._floors.get(coordinator, 0))

    def _remember(self, record: CommitRecord) -> None:
        self._outcomes[record.id] = record.state.phase, self._context.now
        if len(self._outcomes) > _OUTCOMES_KEPT:
            oldest, (phase, time) = next(iter(self._outcomes.items()))
            if phase == COMMIT:
                self.horizon = time
            del self._outcomes[oldest]

    def rows(self) -> Iterator[Row]:
        yield from ((COMMIT_DROPPED, "", *floor) for floor in self._floors.items())
        yield from (record.row() for record in self.records.values())

    def _save(self, record: CommitRecord, state: ParticipantState) -> None:
        was_decided, record.state = record.state.is_decided, state
        self._context.rows.append(record.row())
        if state.is_decided and not was_decided:
            record.round, record.blocked, record.repeats = None, False, 0
            if record.on_outcome is not None:
                self._context.answers.append((record.on_outcome, (state.phase, record.reason)))
            elif record.pending:
                self._host.finish_branches(record.id, state.phase == COMMIT)
            self._send_outcome(record)

    # -- for the host

    def begin(
        self,
        id: str,
        work: Mapping[int, bytes],
        seconds: float,
        on_started: Callable[[Any], None],
        on_outcome: Callable[[Any], None],
    ) -> None:
        """Start a transaction with this member as the transaction coordinator.

        `work` maps each participant to the work that it must prepare, and lists this member first. This member prepares
        and votes after `on_started` is called.
        """
        context = self._context
        record = self._add(
            CommitRecord(id, context.new_id(), tuple(work), deadline=context.now + seconds, on_outcome=on_outcome)
        )
        self._lead(record, ASK, ZERO, work)
        context.when_durable(on_started, None)

    def vote(self, id: str, branches: tuple[str, ...], refusal: str = "") -> None:
        record = self.records.get(id)
        state = None if record is None else rules.vote(record.state, not refusal)
        if record is None or state is None:
            self._host.finish_branches(id, False)
        elif refusal:
            record.reason = refusal
            self._send(record, record.participants[0], REFUSE, value=refusal.encode(errors="replace")[:1000])
            self._save(record, rules.learn(state, ABORT))
            self._host.finish_branches(id, False)
        else:
            record.pending = branches
            self._save(record, state)
            self._send(record, record.participants[0], VOTE)

    def finished(self, id: str, branches: tuple[str, ...]) -> None:
        record = self.records.get(id)
        if record is not None and record.state.is_decided and set(branches) & set(record.pending):
            record.pending = tuple(branch for branch in record.pending if branch not in branches)
            self._save(record, record.state)
            if not record.pending:
                for number in record.participants:
                    self._send(record, number, DONE, value=record.state.phase)

    def end(self) -> None:
        waiting = [record for record in self.records.values() if not record.state.is_decided]
        self._context.answers += [
            (record.on_outcome, (record.state.phase, "")) for record in waiting if record.on_outcome is not None
        ]

    # -- messages

    def _add(self, record: CommitRecord) -> CommitRecord:
        self.records[record.id], record.since = record, self._context.now
        self._save(record, record.state)
        self._wait(record)
        return record

    def _send(self, record: CommitRecord, to: int, step: int, ballot: Ballot = ZERO, value: bytes = b"") -> None:
        accepted = record.state.cell[fields.CELL_ACCEPTED]
        self._context.reply(
            to, (COMMIT_STEP, step, record.id, record.order, record.participants, ballot, accepted, value)
        )

    def on_message(self, sender: int, message: Message) -> None:
        _, step, id, order, participants, ballot, accepted, value = message
        is_request = step in (ASK, PREPARE, ACCEPT, OUTCOME)
        if (record := self.records.get(id)) is None:
            record = CommitRecord(id, order, participants)
            if not is_request or self._context.me not in participants:
                return
            if order <= self._floors.get(participants[0], 0):
                self._send(record, sender, GONE)
                return
            self._add(record)
            if step == ASK:
                self._context.when_durable(self._host.prepare, id, value)
        self._context.see(parts_of(ballot)[0])
        if step >= REFUSE and not record.state.is_decided:
            record.reason = value.decode(errors="replace") if step == REFUSE else ""
            self._save(record, rules.learn(record.state, COMMIT if step != REFUSE and value == COMMIT else ABORT))
        if record.state.is_decided:
            self._when_decided(record, sender, step)
        elif is_request:
            self._on_request(record, sender, step, ballot, value)
        elif record.round is not None:
            self._on_answer(record, sender, step, ballot, (accepted, value))

    def _on_request(self, record: CommitRecord, sender: int, step: int, ballot: Ballot, value: bytes) -> None:
        if step == ASK:
            if record.state.phase == YES:
                self._send(record, sender, VOTE)
        else:
            state = (
                rules.promise(record.state, ballot) if step == PREPARE else rules.accept(record.state, ballot, value)
            )
            if state is None:
                self._send(record, sender, OUTBID, record.state.cell[fields.CELL_PROMISED])
                return
            if state == record.state:
                self._send(record, sender, step + 1, ballot, state.cell[fields.CELL_VALUE])
                return  # a retry shows no progress, so it must not stop this participant from taking over
            self._save(record, state)
            self._send(record, sender, step + 1, ballot, state.cell[fields.CELL_VALUE])
        if record.round is None and not record.state.is_decided:
            self._wait(record)

    def _on_answer(
        self, record: CommitRecord, sender: int, step: int, ballot: Ballot, found: tuple[Ballot, bytes]
    ) -> None:
        assert record.round is not None
        requested, own, values = record.round
        if step == OUTBID and ballot > own:
            record.round = None
            self._wait(record)
        if step != requested + 1 or ballot != own:
            return
        answers, participants = record.answers, record.participants
        answers[sender] = YES if step == VOTE else found
        if step == VOTE and rules.may_precommit(answers, participants):
            self._lead(record, ACCEPT, FIRST, dict.fromkeys(participants, COMMIT))
        elif step == PROMISE and (value := rules.choose(answers, participants)) is not None:
            self._lead(record, ACCEPT, own, dict.fromkeys(participants, value))
        elif step == ACCEPTED and is_majority(answers, participants):
            self._save(record, rules.learn(record.state, values[participants[0]]))

    def _when_decided(self, record: CommitRecord, sender: int, step: int) -> None:
        if step in (DONE, GONE):
            record.done.add(sender)
        elif step in (ASK, PREPARE, ACCEPT) or (step == OUTCOME and not record.pending):
            self._send(record, sender, OUTCOME if record.pending else DONE, value=record.state.phase)
        if not self._missing(record):
            self._forget(record)

    def _missing(self, record: CommitRecord) -> list[int]:
        return [number for number in record.participants if number not in record.done and number in self._context.names]

    def _forget(self, record: CommitRecord) -> None:
        if record.pending:
            return  # this member has a new seat, as after `coord recover`. A branch without a record is rolled back.
        row = COMMIT_DROPPED, record.id, record.participants[0], record.order
        self.apply(row)
        self._context.rows.append(row)

    def _send_outcome(self, record: CommitRecord) -> None:
        record.due = self._context.after(min(_SILENCE * 2 ** min(record.repeats, 8), _REPEAT_MAX))
        for number in self._missing(record):
            self._send(record, number, OUTCOME, value=record.state.phase)

    def _lead(self, record: CommitRecord, step: int, ballot: Ballot, values: Mapping[int, bytes]) -> None:
        record.round, record.answers, record.repeats = (step, ballot, values), {}, 0
        self._repeat(record)

    def _repeat(self, record: CommitRecord) -> None:
        assert record.round is not None
        step, ballot, values = record.round
        record.due = self._context.after(_REPEAT)
        for number, value in values.items():
            # Also resend to participants that have voted, so that they know the transaction coordinator is alive.
            if step == ASK or number not in record.answers:
                self._send(record, number, step, ballot, b"" if number in record.answers else value)

    # -- time

    def _wait(self, record: CommitRecord) -> None:
        record.due = self._context.after(_SILENCE * self._context.rng.uniform(1, 2))

    def tick(self) -> None:
        context = self._context
        for record in list(self.records.values()) if context.ready else ():
            if context.now >= record.due:
                record.repeats += 1
                self._time_out(record)
            context.after(record.due - context.now)

    def _time_out(self, record: CommitRecord) -> None:
        if record.state.is_decided:
            self._host.finish_branches(record.id, record.state.phase == COMMIT)
            self._send_outcome(record)
            if not self._missing(record):
                self._forget(record)
        elif record.round is None:
            self._context.see(parts_of(record.state.cell[fields.CELL_PROMISED])[0])
            self._lead(record, PREPARE, self._context.new_ballot(), dict.fromkeys(record.participants, b""))
        elif record.round[0] == ASK and self._context.now >= record.deadline:
            silent = [self._context.names.get(one, "?") for one in record.participants if one not in record.answers]
            record.reason = f"timed out waiting for a vote from {', '.join(silent)}"
            self._save(record, rules.learn(record.state, ABORT))
        else:
            if record.round[0] != ASK and record.repeats * _REPEAT >= _SILENCE and not record.blocked:
                record.blocked = True
                self._host.blocked(record.id)
            self._repeat(record)
