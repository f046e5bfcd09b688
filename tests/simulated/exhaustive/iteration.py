"""One loop iteration of one member: an input, the real core's response, and the driver's actions.

An iteration is a pure function of the member and the input, so the search computes each pair once. Invariants of a
single member are checked here. Claims that involve other members are returned in the `Iteration`.

An iteration is atomic, as in the driver: it calls `take()` until no commands remain, and performs them in order. A
crash within an iteration adds no states, because an unsent message equals a lost one, and an unwritten record equals
one that was not synced.
"""

from dataclasses import dataclass, field
from typing import Any
from unittest import mock

from coord._consensus.raft import membership_changes
from coord._consensus.raft.batch import Batch, encode_entry
from coord._consensus.raft.core import Core
from coord._consensus.raft.membership import DEMOTE, MemberChange, placeholder_of
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    Apply,
    Halt,
    Heartbeat,
    HeartbeatResponse,
    Persist,
    Propose,
    ReadOk,
    ReadRequest,
    ReadResponse,
    Send,
    VoteRequest,
    VoteResponse,
)
from coord._consensus.raft.roles import CANDIDATE, LEADER, PRE_CANDIDATE
from simulated.exhaustive.frozen import (
    INCARNATIONS,
    LATE,
    NAMES,
    NOW,
    READ_IDS_PER_START,
    FrozenDisk,
    FrozenMessage,
    FrozenSend,
    Local,
    forget_times,
    freeze,
    freeze_log,
    freeze_message,
    membership_at,
    start,
    thaw,
    thaw_message,
)
from simulated.exhaustive.scope import FREE, INSTANT, REAL, Scope

#: ("timeout",), ("pre-vote",), ("beat",), ("propose",), ("forward", sender), ("read", id), ("sync", count),
#: ("change", kind, name), ("crash", kept), ("deliver", late, (sender, message), ...), with more than one message when
#: they arrive within one iteration, or ("cut short", input): the process ends before the disk has written anything.
Input = tuple[Any, ...]
#: (place of the member, input): one step of a trace.
Step = tuple[int, Input]


class Violation(AssertionError):
    """An invariant was violated."""


def require(condition: object, wrong: str) -> None:
    if not condition:
        raise Violation(wrong)


@dataclass
class Iteration:
    """The result of one input."""

    local: Local
    sends: set[FrozenSend] = field(default_factory=set)
    #: The entries that the member acknowledges as durable, and those that it only reports as matching in its log. Each
    #: is (recipient, term, index, term of that entry).
    acknowledged: set[tuple[str, int, int, int | None]] = field(default_factory=set)
    agreed: set[tuple[str, int, int, int | None]] = field(default_factory=set)
    #: (read, index)
    reads: set[tuple[int, int]] = field(default_factory=set)
    #: The indexes with which it answers other members' read requests.
    told: set[int] = field(default_factory=set)
    won: bool = False
    committed: bool = False
    log_changed: bool = False
    #: The member's last state, if it committed entries and then crashed. Its messages may carry that commit index.
    before_crash: Local | None = None

    @property
    def claims(self) -> bool:
        """Whether the iteration has a result that must be checked against the other members."""
        return bool(
            self.acknowledged
            or self.agreed
            or self.reads
            or self.told
            or self.won
            or self.committed
            or self.log_changed
            or self.before_crash
        )


class Process:
    """A live core, its disk, and its driver. The search makes one for each iteration; a trace keeps them."""

    def __init__(self, core: Core, disk: FrozenDisk, scope: Scope) -> None:
        self.core = core
        self.disk = disk
        self._scope = scope
        #: Hard states that were durable at some moment of this iteration.
        self._durable = [disk.hard_state]
        #: The votes sent in this iteration, by term.
        self._votes: dict[int, str] = {}
        self._made = Iteration(None)

    @classmethod
    def thawed(cls, local: Local, scope: Scope) -> Process:
        return cls(thaw(local, scope.settings()), local.disk, scope)

    def iteration(self, given: Input) -> Iteration:
        """Run one iteration with the input `given`. Raise Violation if an invariant breaks."""
        core = self.core
        forget_times(core)
        before = freeze(core, self.disk)
        self._durable, self._votes, self._made = [self.disk.hard_state], {}, Iteration(before)
        restarted = given[0] in ("crash", "cut short")
        try:
            self._take_in(given[1] if given[0] == "cut short" else given)
            self._work()
            if given[0] == "cut short":
                if core.commit > before.core.commit:
                    self._made.before_crash = freeze(core, self.disk)
                self._restart()
                self._work()
            elif self._scope.disk_answers == INSTANT:
                while self.core.writes.in_flight:
                    self.core.persisted(NOW, self._sync(len(self.core.writes.in_flight)))
                    self._work()
        except Violation:
            raise
        except AssertionError as error:
            # The core asserts some invariants itself.
            raise Violation(f"an assertion of the core failed: {error}") from error
        core = self.core
        forget_times(core)
        made = self._made
        made.local = freeze(core, self.disk)
        if not self._scope.harm_only:
            _check_step(before, made.local, restarted=restarted)
        made.won = core.role == LEADER and (before.core.role, before.core.term) != (LEADER, core.term)
        made.committed = core.commit > before.core.commit or (restarted and core.commit > 0)
        made.log_changed = made.local.core.log != before.core.log
        return made

    def _take_in(self, given: Input) -> None:
        core, kind = self.core, given[0]
        if kind == "timeout":
            core.tick(NOW + LATE)
            if core.role == PRE_CANDIDATE and self._scope.pre_votes == INSTANT:
                self._take_in(("pre-vote",))
        elif kind == "beat":
            core.tick(NOW + core.settings.heartbeat)
        elif kind == "pre-vote":
            for other in core.membership.electorate():
                if other != core.name and core.role == PRE_CANDIDATE:
                    core.step(NOW, other, INCARNATIONS[other], VoteResponse(core.term + 1, True, True))
        elif kind == "change":
            # Forced changes include all others. Three members allow a demotion only with a lower minimum.
            change = MemberChange(*given[1:], core.history.latest_index, learner=given[1] == DEMOTE, force=True)
            with mock.patch.object(membership_changes, "VOTERS_MIN", 1):
                core.change_members(NOW, change)
        elif kind == "propose":
            require(core.propose(NOW, [encode_entry(b"")]), "a leader refuses a proposal")
        elif kind == "forward":
            core.step(NOW, given[1], INCARNATIONS[given[1]], Propose(core.term, 1, 0, [encode_entry(b"")]))
            # Streams are not modelled: each proposal is the first of a new one.
            core.leading.proposed.clear()
            core.leading.unacknowledged.clear()
        elif kind == "read":
            core.read(NOW, given[1])
        elif kind == "sync":
            core.persisted(NOW, self._sync(given[1]))
        elif kind == "crash":
            self._sync(given[1])
            self._restart()
        else:
            assert kind == "deliver", f"unknown: {given!r}"
            _, late, *messages = given
            for sender, message in messages:
                core.step(NOW + late * LATE, sender, INCARNATIONS[sender], thaw_message(message))

    def _restart(self) -> None:
        core = self.core
        number = core.forwarded.number
        if self._scope.reads:
            number = (number // READ_IDS_PER_START + 1) * READ_IDS_PER_START
        self.core = start(core.name, self.disk, core.settings, number)

    def _sync(self, count: int) -> int:
        """Make the oldest `count` writes durable, and return the sequence number of the last."""
        seq = 0
        for persist, _, _, _ in list(self.core.writes.in_flight)[:count]:
            self._write(persist)
            seq = persist.seq
        return seq

    def _keeps(self, term: int, vote: str) -> bool:
        """Return whether the member can never vote for another candidate in `term`.

        That holds if the disk has this vote. It also holds if the disk has a newer term, which may have arrived in the
        same iteration as the vote.
        """
        before = self._votes.setdefault(term, vote)
        # A vote for a member that is being removed is stored under its placeholder's ID.
        stored = {(term, vote), (term, placeholder_of(vote, INCARNATIONS[vote]))}
        return before == vote and (not stored.isdisjoint(self._durable) or self.disk.hard_state[0] > term)

    def _promise(self, condition: object, wrong: str) -> None:
        """Check an invariant whose violation is harmless by itself, unless the scope is `harm_only`."""
        require(condition or self._scope.harm_only, wrong)

    def _write(self, persist: Persist) -> None:
        (term, vote), log, _ = self.disk
        if persist.truncate_from is not None:
            log = tuple(batch for batch in log if batch[2] < persist.truncate_from)
        for batch in freeze_log(persist.batches):
            end = log[-1][2] + log[-1][3] if log else 1
            require(batch[2] == end, f"writes entry {batch[2]} after {end - 1}")
            log = (*log, batch)
        if persist.hard_state is not None:
            new = persist.hard_state
            self._promise(new.term >= term, f"term {new.term} is written over {term}")
            if new.term == term:
                self._promise(vote in ("", new.vote), f"voted for {vote} in term {term}, now for {new.vote!r}")
            term, vote = new.term, new.vote
        self.disk = FrozenDisk((term, vote), log, persist.commit)
        self._durable.append((term, vote))

    def _work(self) -> None:
        core = self.core
        while commands := core.take():
            for command in commands:
                if isinstance(command, Send):
                    self._send(command)
                elif isinstance(command, ReadOk):
                    self._made.reads |= {(number, command.index) for number in command.ids}
                elif isinstance(command, Apply):
                    self._apply(command.batches)
                elif isinstance(command, Halt):
                    committed = core.history.at(core.commit)[1]
                    require(core.name not in committed.members, f"halts: {command.reason}")
                    core.writes.in_flight.clear()  # the process ends

    def _apply(self, batches: list[Batch]) -> None:
        require(batches[0].first == self.core.applied + 1, f"applies {batches[0]!r} after {self.core.applied}")
        self.core.applied_to(batches[-1].last)

    def _send(self, send: Send) -> None:
        """Record a message, and check that it claims nothing that the sender's disk or role does not support."""
        message, core, disk, made = send.message, self.core, self.disk, self._made
        free = self._scope.pre_votes != REAL and isinstance(message, VoteRequest | VoteResponse) and message.pre
        if free:
            return
        made.sends.add((send.to, freeze_message(message)))
        term = message.term
        if isinstance(message, VoteRequest | VoteResponse) and message.pre:
            return
        told = type(message).__name__
        self._promise(
            term <= disk.hard_state[0], f"sends {told} in term {term}, but its disk has term {disk.hard_state[0]}"
        )
        if isinstance(message, VoteRequest):
            self._promise(self._keeps(term, core.name), f"campaigns in term {term}, but its disk has {self._durable}")
        elif isinstance(message, VoteResponse) and message.granted:
            self._promise(
                self._keeps(term, send.to), f"votes for {send.to} in {term}, but its disk has {self._durable}"
            )
        elif isinstance(message, Append | Heartbeat):
            self._promise(
                core.role == LEADER and core.term == term, f"sends {told} in term {term}, in which it is not the leader"
            )
        elif isinstance(message, AppendResponse) and message.success:
            held = log_term(disk.log, message.index)
            self._promise(held is not None, f"acknowledges {message.index}, but its disk ends at {log_end(disk.log)}")
            if term == core.term:
                known = core.log.term_at(message.index)
                self._promise(
                    held == known,
                    f"acknowledges {message.index} of term {known}, but the entry on its disk has term {held}",
                )
            made.acknowledged.add((send.to, term, message.index, held))
        elif isinstance(message, HeartbeatResponse) and message.verified:
            made.agreed.add((send.to, term, message.verified, core.log.term_at(message.verified)))
        elif isinstance(message, ReadResponse) and message.index:
            made.told.add(message.index)


def _check_step(before: Local, after: Local, *, restarted: bool) -> None:
    old, new = before.core, after.core
    disk = after.disk
    require(
        disk.hard_state[0] >= before.disk.hard_state[0],
        f"the term on disk decreases to {disk.hard_state[0]}; the disk was {before.disk}",
    )
    require(new.commit <= log_end(new.log), f"the commit index is {new.commit}, but the log ends at {log_end(new.log)}")
    require(
        new.persisted <= log_end(new.log),
        f"the durable index is {new.persisted}, but the log ends at {log_end(new.log)}",
    )
    for index in range(1, new.persisted + 1):
        held, known = log_term(disk.log, index), log_term(new.log, index)
        require(
            held == known, f"treats entry {index} of term {known} as durable, but the entry on its disk has term {held}"
        )
    if restarted:
        require(new.role not in (PRE_CANDIDATE, CANDIDATE, LEADER), f"starts as {new.role}")
        return
    require(new.term >= old.term, f"the term decreases from {old.term} to {new.term}")
    if new.term == old.term:
        require(old.vote in ("", new.vote), f"voted for {old.vote} in term {new.term}, now for {new.vote!r}")
    require(new.commit >= old.commit, f"the commit index decreases from {old.commit} to {new.commit}")
    for index in range(1, old.commit + 1):
        was, now = log_term(old.log, index), log_term(new.log, index)
        require(was == now, f"entry {index} was committed with term {was}, but now has term {now}")
        held, holds = log_term(before.disk.log, index), log_term(disk.log, index)
        require(held != was or holds == was, f"entry {index} of term {was} was committed; the disk drops it")
    if old.role == new.role == LEADER and old.term == new.term:
        require(new.log[: len(old.log)] == old.log, f"the leader rewrites its log from {old.log} to {new.log}")


def log_end(log: tuple[tuple[int, int, int, int], ...]) -> int:
    return log[-1][2] + log[-1][3] - 1 if log else 0


def log_term(log: tuple[tuple[int, int, int, int], ...], index: int) -> int | None:
    """Return the term of the entry at `index`: 0 for index 0, and None if the log lacks the entry."""
    if index == 0:
        return 0
    for _, term, first, count in log:
        if first <= index < first + count:
            return term
    return None


def inputs(local: Local, scope: Scope, reads: int) -> list[Input]:
    """Return the member's possible inputs, except messages and crashes. `reads` counts the reads started so far."""
    core = local.core
    found: list[Input] = []
    if core.halted:
        return found
    if core.reign is None:
        times_out = core.term < scope.terms
    else:  # a sole voter does not step down, so its timeout only starts another round
        is_sole_voter = membership_at(core.log, log_end(core.log)).quorums == ((local.name,),)
        times_out = not is_sole_voter or core.reign.rounds < scope.rounds
    if times_out:
        found.append(("timeout",))
    if core.role == PRE_CANDIDATE and scope.pre_votes == FREE:
        found.append(("pre-vote",))
    if core.reign is not None:
        if core.reign.rounds < scope.rounds:
            found.append(("beat",))
        if log_end(core.log) < scope.entries and scope.changes:
            found += [("change", *change.split()) for change in scope.changes]
        elif log_end(core.log) < scope.entries:
            senders = [name for name in NAMES if name != local.name]
            found += [("forward", name) for name in senders] if scope.forwarded else [("propose",)]
    if reads < scope.reads:
        found.append(("read", reads + 1))
    waiting = len(core.in_flight)
    found += [("sync", count) for count in sorted({1, waiting}) if waiting]
    return found


def deliveries(local: Local, scope: Scope, sender: str, message: FrozenMessage) -> list[Input]:
    """Return the ways in which the message can arrive: immediately, and also late if that makes a difference."""
    kind, reign = message[0], local.core.reign
    if reign is not None and kind is ReadRequest:
        # Each delivery starts another round or parks another read, so the search would never end without a limit.
        full = reign.rounds >= scope.rounds or (sender, message[2]) in reign.parked
        return [] if full else [("deliver", False, (sender, message))]
    if kind is VoteRequest:
        return [("deliver", late, (sender, message)) for late in ((False, True) if scope.stickiness else (True,))]
    if kind is HeartbeatResponse:
        return [("deliver", late, (sender, message)) for late in (False, True)]
    return [("deliver", False, (sender, message))]
