"""One member's part in three-phase commits: their messages, timers and records. The rules are in `three_phase`.

A site forgets a transaction when all participants have finished their branches. It keeps the highest *order* that it
has forgotten of each coordinator, and answers GONE for whatever it does not know below that: either all have finished
it, or this site never votes for it. So to a site that is still undecided, GONE means abort.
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

#: Steps. ASK has the work as its value, REFUSE the reason. OUTCOME asks for DONE or GONE.
ASK, VOTE, PREPARE, PROMISE, ACCEPT, ACCEPTED, OUTBID, REFUSE, OUTCOME, DONE, GONE = range(11)
RECORDS_MAX = 10_000
#: Seconds: between repeats; of silence, at least, after which a site takes over; between repeats to absent sites.
_REPEAT, _SILENCE, _REPEAT_MAX = 0.25, 1.0, 30.0
_OUTCOMES_KEPT = 10_000


class Resources(Protocol):
    """Does the work on the resources, on other threads."""

    def prepare(self, id: str, work: bytes) -> None:
        """Call `Sites.vote` afterwards."""

    def finish_branches(self, id: str, committed: bool) -> None:
        """Finish all branches within reach, also those of other sites. Call `Sites.finished` afterwards."""


class Host(Resources, Protocol):
    def blocked(self, id: str) -> None: ...


@dataclass(slots=True, eq=False, repr=False)
class Record:
    id: str
    order: int
    #: The coordinator comes first.
    participants: tuple[int, ...]
    site: Site = field(default_factory=Site)
    #: This site's branches that are prepared and not finished.
    pending: tuple[str, ...] = ()
    # The rest is not on disk.
    since: float = 0.0
    due: float = -math.inf
    repeats: int = 0
    blocked: bool = False
    reason: str = ""
    #: The round that this site leads: its step, ballot, and the value for each participant; and their answers.
    round: tuple[int, Ballot, Mapping[int, bytes]] | None = None
    answers: dict[int, Any] = field(default_factory=dict)
    #: The coordinator's: until when it waits for votes, and whom it tells the outcome.
    deadline: float = math.inf
    told: Callable[[Any], None] | None = None
    done: set[int] = field(default_factory=set)

    def row(self) -> Row:
        return SITE_ROW, self.id, self.order, self.participants, *self.site, self.pending


class Sites:
    def __init__(self, post: Post, host: Host) -> None:
        self._post, self._host = post, host
        self.records: dict[str, Record] = {}
        #: The outcomes of the records that were removed last, and when. Not in a snapshot.
        self._outcomes: OrderedDict[str, tuple[bytes, float]] = OrderedDict()
        #: Every commit that was evicted from `_outcomes` was decided before this time.
        self.horizon = -math.inf
        self._floors: dict[int, int] = {}

    def outcome(self, id: str) -> bytes | None:
        """The phase of a transaction here; None: not known. Any thread may ask."""
        record = self.records.get(id)
        return self._outcomes.get(id, (None,))[0] if record is None else record.site.phase

    def unfinished(self) -> list[Record]:
        """Those that may keep rows locked here. Any thread may ask."""
        return [one for one in list(self.records.values()) if one.pending or not one.site.is_decided]

    # -- on disk

    def apply(self, row: Row) -> None:
        if row[0] == SITE_ROW:
            _, id, order, participants, phase, cell, pending = row
            # The work that was asked for has ended with its process.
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
        """Coordinate a transaction. work: by participant, this member first, which prepares after `begun`, and
        votes."""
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
                return  # a repeat shows no progress, so it does not keep this site from taking over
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
            return  # it has another seat now, as after `coord recover`; a branch without a record is rolled back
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
            # Those that have voted are asked too, so that they know the coordinator to be alive.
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
            record.reason = f"no vote came in time from {', '.join(silent)}"
            self._save(record, rules.learn(record.site, ABORT))
        else:
            if record.round[0] != ASK and record.repeats * _REPEAT >= _SILENCE and not record.blocked:
                record.blocked = True
                self._host.blocked(record.id)
            self._repeat(record)
