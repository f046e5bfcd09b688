"""One member's messages, timers and records for three-phase commits. The protocol rules are in `three_phase`.

A site (a participating member) discards a transaction once all participants have finished their branches. For each
transaction coordinator, it keeps the highest sequence number (`order`) that it has discarded, and responds GONE for any
unknown transaction up to that number. Either all participants have finished that transaction, or this site will never
vote for it. An undecided site therefore treats GONE as an abort.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from coord.machine.roster import is_majority
from coord.paxos import three_phase as rules
from coord.paxos.messages import SITE, Message
from coord.paxos.post import SITE_GONE, SITE_ROW, Post, Row
from coord.paxos.synod import ZERO, Ballot, parts_of
from coord.paxos.three_phase import ABORT, ASKED, COMMIT, FIRST, YES, Site

#: Protocol steps. The value of ASK is the work, and the value of REFUSE is the reason. OUTCOME requests DONE or GONE.
ASK, VOTE, PREPARE, PROMISE, ACCEPT, ACCEPTED, OUTBID, REFUSE, OUTCOME, DONE, GONE = range(11)
RECORDS_MAX = 10_000
#: In seconds: the retry interval, the minimum silence before a site takes over, and the maximum retry interval.
_REPEAT, _SILENCE, _REPEAT_MAX = 0.25, 1.0, 30.0
_OUTCOMES_KEPT = 10_000


class Resources(Protocol):
    """Runs a transaction's work on its resources, using background threads."""

    def prepare(self, id: str, work: bytes) -> None:
        """Prepare the work, then call `Sites.vote`."""

    def finish_branches(self, id: str, committed: bool) -> None:
        """Finish all reachable branches, including those of other participants, then call `Sites.finished`."""


class Host(Resources, Protocol):
    def blocked(self, id: str) -> None: ...


@dataclass(slots=True, eq=False, repr=False)
class Record:
    id: str
    order: int
    #: The transaction coordinator is listed first.
    participants: tuple[int, ...]
    site: Site = field(default_factory=Site)
    #: This site's branches that are prepared and not finished.
    pending: tuple[str, ...] = ()
    # The remaining fields are not persisted.
    since: float = 0.0
    due: float = -math.inf
    repeats: int = 0
    blocked: bool = False
    reason: str = ""
    #: The round that this site leads: its step, ballot, and the value for each participant; and their answers.
    round: tuple[int, Ballot, Mapping[int, bytes]] | None = None
    answers: dict[int, Any] = field(default_factory=dict)
    #: On the transaction coordinator: the deadline for votes, and the callback for the outcome.
    deadline: float = math.inf
    told: Callable[[Any], None] | None = None
    done: set[int] = field(default_factory=set)

    def row(self) -> Row:
        return SITE_ROW, self.id, self.order, self.participants, *self.site, self.pending


class Sites:
    def __init__(self, post: Post, host: Host) -> None:
        self._post, self._host = post, host
        self.records: dict[str, Record] = {}
        #: The outcomes of the most recently removed records, with their removal times. Not included in snapshots.
        self._outcomes: OrderedDict[str, tuple[bytes, float]] = OrderedDict()
        #: Every commit that was evicted from `_outcomes` was decided before this time.
        self.horizon = -math.inf
        self._floors: dict[int, int] = {}

    def outcome(self, id: str) -> bytes | None:
        """Return the transaction's phase on this member, or None if it is unknown. Any thread may call this."""
        record = self.records.get(id)
        return self._outcomes.get(id, (None,))[0] if record is None else record.site.phase

    def unfinished(self) -> list[Record]:
        """Return the transactions that may be keeping rows locked on this member. Any thread may call this."""
        return [one for one in list(self.records.values()) if one.pending or not one.site.is_decided]

    # -- on disk

    def apply(self, row: Row) -> None:
        if row[0] == SITE_ROW:
            _, id, order, participants, phase, cell, pending = row
            # Work that had not been voted on was lost when its process exited.
            site = Site(ABORT if phase == ASKED else phase, cell)
            self.records[id] = Record(id, order, participants, site, pending, self._post.now)
        else:
            _, id, coordinator, order = row
            if id in self.records:
                self._remember(self.records[id])
                del self.records[id]
            self._floors[coordinator] = max(order, self._floors.get(coordinator, 0))

    def _remember(self, record: Record) -> None:
        self._outcomes[record.id] = record.site.phase, self._post.now
        if len(self._outcomes) > _OUTCOMES_KEPT:
            oldest, (phase, time) = next(iter(self._outcomes.items()))
            if phase == COMMIT:
                self.horizon = time
            del self._outcomes[oldest]

    def rows(self) -> Iterator[Row]:
        yield from ((SITE_GONE, "", *floor) for floor in self._floors.items())
        yield from (record.row() for record in self.records.values())

    def _save(self, record: Record, site: Site) -> None:
        was_decided, record.site = record.site.is_decided, site
        self._post.rows.append(record.row())
        if site.is_decided and not was_decided:
            record.round, record.blocked, record.repeats = None, False, 0
            if record.told is not None:
                self._post.answers.append((record.told, (site.phase, record.reason)))
            elif record.pending:
                self._host.finish_branches(record.id, site.phase == COMMIT)
            self._spread(record)

    # -- for the host

    def begin(
        self,
        id: str,
        work: Mapping[int, bytes],
        seconds: float,
        begun: Callable[[Any], None],
        told: Callable[[Any], None],
    ) -> None:
        """Coordinate a transaction. `work` maps each participant to its work, with this member first. This member
        prepares and votes after `begun` is called."""
        post = self._post
        record = self._add(Record(id, post.new_id(), tuple(work), deadline=post.now + seconds, told=told))
        self._lead(record, ASK, ZERO, work)
        post.when_durable(begun, None)

    def vote(self, id: str, branches: tuple[str, ...], refusal: str = "") -> None:
        record = self.records.get(id)
        site = None if record is None else rules.vote(record.site, not refusal)
        if record is None or site is None:
            self._host.finish_branches(id, False)
        elif refusal:
            record.reason = refusal
            self._say(record, record.participants[0], REFUSE, value=refusal.encode(errors="replace")[:1000])
            self._save(record, rules.learn(site, ABORT))
            self._host.finish_branches(id, False)
        else:
            record.pending = branches
            self._save(record, site)
            self._say(record, record.participants[0], VOTE)

    def finished(self, id: str, branches: tuple[str, ...]) -> None:
        record = self.records.get(id)
        if record is not None and record.site.is_decided and set(branches) & set(record.pending):
            record.pending = tuple(branch for branch in record.pending if branch not in branches)
            self._save(record, record.site)
            if not record.pending:
                for number in record.participants:
                    self._say(record, number, DONE, value=record.site.phase)

    def end(self) -> None:
        waiting = [record for record in self.records.values() if not record.site.is_decided]
        self._post.answers += [(record.told, (record.site.phase, "")) for record in waiting if record.told is not None]

    # -- messages

    def _add(self, record: Record) -> Record:
        self.records[record.id], record.since = record, self._post.now
        self._save(record, record.site)
        self._wait(record)
        return record

    def _say(self, record: Record, to: int, step: int, ballot: Ballot = ZERO, value: bytes = b"") -> None:
        self._post.reply(
            to, (SITE, step, record.id, record.order, record.participants, ballot, record.site.cell[1], value)
        )

    def on_message(self, sender: int, message: Message) -> None:
        _, step, id, order, participants, ballot, accepted, value = message
        is_request = step in (ASK, PREPARE, ACCEPT, OUTCOME)
        if (record := self.records.get(id)) is None:
            record = Record(id, order, participants)
            if not is_request or self._post.me not in participants:
                return
            if order <= self._floors.get(participants[0], 0):
                self._say(record, sender, GONE)
                return
            self._add(record)
            if step == ASK:
                self._post.when_durable(self._host.prepare, id, value)
        self._post.see(parts_of(ballot)[0])
        if step >= REFUSE and not record.site.is_decided:
            record.reason = value.decode(errors="replace") if step == REFUSE else ""
            self._save(record, rules.learn(record.site, COMMIT if step != REFUSE and value == COMMIT else ABORT))
        if record.site.is_decided:
            self._when_decided(record, sender, step)
        elif is_request:
            self._on_request(record, sender, step, ballot, value)
        elif record.round is not None:
            self._on_answer(record, sender, step, ballot, (accepted, value))

    def _on_request(self, record: Record, sender: int, step: int, ballot: Ballot, value: bytes) -> None:
        if step == ASK:
            if record.site.phase == YES:
                self._say(record, sender, VOTE)
        else:
            site = rules.promise(record.site, ballot) if step == PREPARE else rules.accept(record.site, ballot, value)
            if site is None:
                self._say(record, sender, OUTBID, record.site.cell[0])
                return
            if site == record.site:
                self._say(record, sender, step + 1, ballot, site.cell[2])
                return  # a retry shows no progress, so it must not stop this site from taking over
            self._save(record, site)
            self._say(record, sender, step + 1, ballot, site.cell[2])
        if record.round is None and not record.site.is_decided:
            self._wait(record)

    def _on_answer(self, record: Record, sender: int, step: int, ballot: Ballot, found: tuple[Ballot, bytes]) -> None:
        assert record.round is not None
        asked, own, values = record.round
        if step == OUTBID and ballot > own:
            record.round = None
            self._wait(record)
        if step != asked + 1 or ballot != own:
            return
        answers, participants = record.answers, record.participants
        answers[sender] = YES if step == VOTE else found
        if step == VOTE and rules.may_precommit(answers, participants):
            self._lead(record, ACCEPT, FIRST, dict.fromkeys(participants, COMMIT))
        elif step == PROMISE and (value := rules.choose(answers, participants)) is not None:
            self._lead(record, ACCEPT, own, dict.fromkeys(participants, value))
        elif step == ACCEPTED and is_majority(answers, participants):
            self._save(record, rules.learn(record.site, values[participants[0]]))

    def _when_decided(self, record: Record, sender: int, step: int) -> None:
        if step in (DONE, GONE):
            record.done.add(sender)
        elif step in (ASK, PREPARE, ACCEPT) or (step == OUTCOME and not record.pending):
            self._say(record, sender, OUTCOME if record.pending else DONE, value=record.site.phase)
        if not self._missing(record):
            self._forget(record)

    def _missing(self, record: Record) -> list[int]:
        return [number for number in record.participants if number not in record.done and number in self._post.names]

    def _forget(self, record: Record) -> None:
        if record.pending:
            return  # this site has a new seat, as after `coord recover`. A branch without a record is rolled back.
        row = SITE_GONE, record.id, record.participants[0], record.order
        self.apply(row)
        self._post.rows.append(row)

    def _spread(self, record: Record) -> None:
        record.due = self._post.after(min(_SILENCE * 2 ** min(record.repeats, 8), _REPEAT_MAX))
        for number in self._missing(record):
            self._say(record, number, OUTCOME, value=record.site.phase)

    def _lead(self, record: Record, step: int, ballot: Ballot, values: Mapping[int, bytes]) -> None:
        record.round, record.answers, record.repeats = (step, ballot, values), {}, 0
        self._repeat(record)

    def _repeat(self, record: Record) -> None:
        assert record.round is not None
        step, ballot, values = record.round
        record.due = self._post.after(_REPEAT)
        for number, value in values.items():
            # Also resend to sites that have voted, so that they know the transaction coordinator is alive.
            if step == ASK or number not in record.answers:
                self._say(record, number, step, ballot, b"" if number in record.answers else value)

    # -- time

    def _wait(self, record: Record) -> None:
        record.due = self._post.after(_SILENCE * self._post.rng.uniform(1, 2))

    def tick(self) -> None:
        post = self._post
        for record in list(self.records.values()) if post.ready else ():
            if post.now >= record.due:
                record.repeats += 1
                self._time_out(record)
            post.after(record.due - post.now)

    def _time_out(self, record: Record) -> None:
        if record.site.is_decided:
            self._host.finish_branches(record.id, record.site.phase == COMMIT)
            self._spread(record)
            if not self._missing(record):
                self._forget(record)
        elif record.round is None:
            self._post.see(parts_of(record.site.cell[0])[0])
            self._lead(record, PREPARE, self._post.new_ballot(), dict.fromkeys(record.participants, b""))
        elif record.round[0] == ASK and self._post.now >= record.deadline:
            silent = [self._post.names.get(one, "?") for one in record.participants if one not in record.answers]
            record.reason = f"timed out waiting for a vote from {', '.join(silent)}"
            self._save(record, rules.learn(record.site, ABORT))
        else:
            if record.round[0] != ASK and record.repeats * _REPEAT >= _SILENCE and not record.blocked:
                record.blocked = True
                self._host.blocked(record.id)
            self._repeat(record)
