"""Checks Raft's invariants, for each member and for the whole group.

The checks run after every step, use global knowledge that no member has, and examine only the state that changed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord._client.reads import Read
from coord._consensus.raft.batch import COMMANDS, MEMBERSHIP, Batch
from coord._consensus.raft.core import Core
from coord._consensus.raft.membership import MemberRecord
from coord._consensus.raft.messages import (
    Append,
    Apply,
    Command,
    Heartbeat,
    InstallSnapshot,
    Persist,
    Propose,
    ReadOk,
    ReadRequest,
    Send,
    SnapshotOffer,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from coord._consensus.raft.progress import REPLICATE
from coord._consensus.raft.roles import CANDIDATE, LEADER
from coord._consensus.wire.peer_messages import AnyMessage, Keepalive, KeepaliveResponse
from coord.testing.process import SimProcess
from simulated.simulation.configs import every_half
from simulated.simulation.member_rules import MemberRules
from simulated.simulation.promises import snapshot_of
from simulated.simulation.truth import Truth

if TYPE_CHECKING:
    from simulated.simulation.simulator import GroupSimulation

#: How many proposal streams of one member a leader must remember. A new stream may evict the oldest.
_STREAMS_REMEMBERED = 4
_FROM_LEADERS = (Append, Heartbeat, SnapshotOffer)
#: The first bytes of the command that expires a session.
_EXPIRE = b"\x93\x02"
_NANOSECONDS = 1_000_000_000
#: The rounding error of converting between clocks, in seconds.
_ROUNDING = 1e-5


class FlooredRead(Read):
    """A linearizable read that knows how much was committed when it was invoked, and when that was."""

    __slots__ = ("floor", "invoked")

    floor: int
    invoked: float


class Seen:
    """A member's state at the last check."""

    __slots__ = ("applied", "commit", "config", "last", "role", "term", "vote")

    def __init__(self, core: Core, config: int) -> None:
        #: Index of the newest membership in its log.
        self.config = config
        self.term, self.vote, self.role = core.term, core.vote, core.role
        self.commit, self.applied, self.last = core.commit, core.applied, core.log.last_index


class Rules:
    def __init__(self, sim: GroupSimulation, truth: Truth) -> None:
        self._sim = sim
        self._truth = truth
        self._require = truth.require
        self._configs = truth.configs
        self.members = MemberRules(sim, truth)
        #: (first index, term) to (the batch's bytes, term of the entry before it).
        self._appended: dict[tuple[int, int], tuple[bytes, int | None]] = {}
        self._seen: dict[str, Seen] = {}
        #: When each member last followed a leader, by its own clock. A start counts, because it may have followed
        #: before.
        self._followed: dict[str, float] = {}
        #: By (term, sender): how many entries the leader has accepted from each of the sender's newest proposal
        #: streams.
        self._taken: dict[tuple[int, str], dict[int, int]] = {}
        #: Before the current step: the last term and index of the log, the term, the vote, and the sender's progress.
        self._before: tuple[int, int, int, str, tuple[int, int]] = (0, 0, 0, "", (0, 0))
        #: (term, incarnation): when that disk's member last followed that term's leader, in the simulation's time.
        self._followed_in: dict[tuple[int, int], float] = {}
        #: By (term, incarnation, number): when that disk's member, in that term, first sent that read request.
        self._requests: dict[tuple[int, int, int], float] = {}
        #: By incarnation and term: the latest such time of the requests that the term's leader received while it led.
        self._requested_in: dict[int, dict[int, float]] = {}
        #: By (leader's place, follower's name): the term and the match index at the last check.
        self._matches: dict[tuple[str, str], tuple[int, int]] = {}
        #: (leader, session, renewal number): when the leader received it, by its own clock and in simulated time.
        self._renewals: dict[tuple[str, int, int], tuple[float, float]] = {}
        #: By (leader, session): when the newest acknowledged renewal arrived, by the leader's clock. `_leads_since` has
        #: the time of each leader's election.
        self._renewed: dict[tuple[str, int], float] = {}
        self._leads_since: dict[str, float] = {}
        #: (term, session) of every proposed session expiry.
        self._ending: set[tuple[int, int]] = set()

    # -----------------------------------------------------------------------------------------------------------------
    # Process starts.

    def started(self, process: SimProcess) -> None:
        core = process.replica.core
        self._require(
            core.role not in (LEADER, CANDIDATE), "is leader or candidate right after its start (pitfall 6)", process
        )
        if not self._sim.atlas.harm(process.name):
            self._require(
                core.commit <= self._truth.committed,
                "starts with a commit index above every committed entry (pitfall 43)",
                process,
            )
            self._agrees(process, core.commit)
            self._same_state(process)
        if core.vote:
            self._truth.note("started with a vote")
        self._configs.forget(process)
        self.members.started(process)
        self._seen[process.name] = Seen(core, self._configs.of(process)[0])
        # A member that starts in term 0 has never answered a leader.
        self._followed[process.name] = process.local() if core.term else float("-inf")

    def _same_state(self, process: SimProcess) -> None:
        machine = process.replica.machine
        known = self._truth.hashes.get(machine.applied_index)
        self._require(known == machine.state_hash, f"I7: its state diverged at index {machine.applied_index}", process)

    # -----------------------------------------------------------------------------------------------------------------
    # Steps.

    def before_step(self, process: SimProcess, sender: str, message: AnyMessage) -> None:
        core = process.replica.core
        self._before = core.log.last_term, core.log.last_index, core.term, core.vote, _opinion(core, sender)
        if type(message) is VoteResponse and message.granted and not message.pre:
            self._counts_vote(process, message)
        elif type(message) is Keepalive:
            key = process.name, message.session, message.number
            # The first copy counts, because the acknowledgement only confirms that the owner was alive at that time.
            self._renewals.setdefault(key, (process.local(), self._sim.timeline.now))
        elif type(message) is ReadRequest and (core.role, core.term) == (LEADER, message.term):
            assert process.current_sender is not None
            disk = process.current_sender.incarnation
            sent = self._requests.get((core.term, disk, message.number), -1.0)
            by_term = self._requested_in.setdefault(disk, {})
            by_term[core.term] = max(sent, by_term.get(core.term, sent))

    def _counts_vote(self, process: SimProcess, message: VoteResponse) -> None:
        """P1: in each term, a disk votes for at most one disk, regardless of member names."""
        core, voter = process.replica.core, process.current_sender
        assert voter is not None
        if core.role != CANDIDATE or message.term != core.term:
            return
        own = process.replica.identity.incarnation
        before = self._truth.counted.setdefault((core.term, voter.incarnation), own)
        self._require(
            before == own,
            f"P1: {voter.name}'s vote in term {core.term} is counted by {before:016x} and {own:016x}",
            process,
        )

    def after_step(self, process: SimProcess, sender: str, message: AnyMessage) -> None:
        core, kind = process.replica.core, type(message)
        last_term, last_index, term, vote, opinion = self._before
        voted = core.vote.partition(" ")[0] == sender and (core.term, core.vote) != (term, vote)
        if kind is VoteRequest and voted:
            assert isinstance(message, VoteRequest)
            self._require(
                (message.last_term, message.last_index) >= (last_term, last_index),
                f"votes for {sender}, whose log is older and ends at {message.last_index}/{message.last_term}",
                process,
            )
            if not message.transfer:
                self._no_promise_broken(process)
        elif kind is Propose and core.role == LEADER and message.term == core.term:
            assert isinstance(message, Propose)
            self._took(process, sender, message, last_index)
        elif message.term < term and kind is not VoteRequest:
            self._require(
                (core.log.last_index, core.term, _opinion(core, sender)) == (last_index, term, opinion),
                f"R4: a stale {kind.__name__} of term {message.term} from {sender} changes its state",
                process,
            )
        elif core.vote == process.member and vote != process.member and kind is not TimeoutNow:
            self._no_promise_broken(process)
        if kind in _FROM_LEADERS and core.leader == sender and core.term == message.term:
            self._followed[process.name] = process.local()
            self._followed_in[core.term, process.replica.identity.incarnation] = self._sim.timeline.now
        self.after_input(process)

    def _no_promise_broken(self, process: SimProcess) -> None:
        """Pitfall 32: a lease relies on every follower not voting for the shortest election timeout."""
        settings = process.replica.core.settings
        if settings.lease_reads:
            silence = process.local() - self._followed[process.name]
            self._require(
                silence >= settings.election_timeout[0],
                f"votes only {silence:.3f} s after it last followed a leader",
                process,
            )

    def _took(self, process: SimProcess, sender: str, message: Propose, last_index: int) -> None:
        """Check that a leader appends a member's proposals in order, with no gap or duplicate in a known stream."""
        core = process.replica.core
        streams = self._taken.setdefault((core.term, sender), {})
        taken = streams.get(message.stream, 0)
        count = core.log.last_index - last_index
        appended = [
            payload for batch in core.log.between(last_index + 1, core.log.last_index) for payload in batch.payloads()
        ]
        expected = [entry[4:] for entry in message.entries[taken - message.number :]] if message.number <= taken else []
        self._require(
            appended == expected[:count],
            f"appended the wrong proposals of {sender}'s stream {message.stream:x}; expected those from {taken} on",
            process,
        )
        streams[message.stream] = taken + count
        if len(streams) > _STREAMS_REMEMBERED:
            del streams[next(iter(streams))]

    # -----------------------------------------------------------------------------------------------------------------
    # Commands.

    def before_command(self, process: SimProcess, command: Command) -> None:
        self.after_input(process)
        kind = type(command)
        if kind is Persist:
            assert isinstance(command, Persist)
            self._on_persist(process, command)
        elif kind is ReadOk:
            assert isinstance(command, ReadOk)
            self._on_read_ok(process, command)
        elif kind is Send and type(command.message) is ReadRequest:
            core, request = process.replica.core, command.message
            if request.term == core.term:
                self._requests.setdefault((core.term, core.incarnation, request.number), self._sim.timeline.now)
        elif kind is Apply:
            assert isinstance(command, Apply)
            self._require(command.batches[-1].last <= self._truth.committed, "I5: applies uncommitted entries", process)

    def _on_persist(self, process: SimProcess, persist: Persist) -> None:
        core, log = process.replica.core, process.replica.core.log
        view = self._sim.disks[process.name].view
        if persist.reset is not None:
            self._require(
                view.term_at(persist.reset.index) != persist.reset.term or view.last <= persist.reset.index,
                f"drops matching log entries after snapshot {persist.reset.index}",
                process,
            )
        if persist.truncate_from is not None:
            self._truth.note("truncated")
            self._require(core.role != LEADER, "I2: a leader truncates its own log", process)
            index = persist.truncate_from
            held = view.term_at(index)
            # A member that was paused may still follow a deposed leader, while the others have committed this entry.
            obeyed = persist.batches[0].term if persist.batches else core.term
            if held is not None and index <= self._truth.golden_before(obeyed):
                self._require(
                    held != self._truth.golden_at(index).term or index <= view.base,
                    f"R4: truncates entry {index} of term {held}, which is committed",
                    process,
                )
        for batch in persist.batches:
            before = log.term_at(batch.first - 1)
            known = self._appended.setdefault((batch.first, batch.term), (batch.data, before))
            self._require(
                known[0] == batch.data and (before is None or known[1] is None or before == known[1]),
                f"I3: another batch with the index and term of {batch!r} has different data or a different predecessor",
                process,
            )
            if batch.first - 1 > log.base:
                earlier = log.batch_at(batch.first - 1)
                self._require(
                    earlier.time <= batch.time, f"the log's timestamp decreases from {earlier!r} to {batch!r}", process
                )
            if core.role == LEADER and batch.term == core.term:
                self._leader_appends(process, batch)

    def _leader_appends(self, process: SimProcess, batch: Batch) -> None:
        if batch.kind == MEMBERSHIP:
            self.members.appended(process, batch)
        elif batch.kind == COMMANDS:
            for payload in batch.payloads():
                if payload[:2] == _EXPIRE:
                    self._expires(process, payload)

    def _expires(self, process: SimProcess, payload: bytes) -> None:
        """S1: a leader expires a session only after a full TTL in which it led and acknowledged no renewal."""
        session = process.replica.machine.sessions.get(self._sim.replies.session_in(payload))
        if session is None:
            return
        self._truth.note("session expired")
        now, own = process.local(), process.replica.own.lease
        renewed = self._renewed.get((process.name, session.id), float("-inf"))
        if own.session == session.id:
            renewed = own.confirmed_at
        silent, leads, ttl = now - renewed, now - self._leads_since[process.name], session.ttl / _NANOSECONDS
        self._require(
            min(silent, leads) >= ttl,
            f"S1: ends the session of {session.owner} too early: renewed {silent:.3f} s ago, "
            f"leader for {leads:.3f} s, TTL {ttl:g} s",
            process,
        )
        self._ending.add((process.replica.core.term, session.id))

    def acknowledges(self, process: SimProcess, message: KeepaliveResponse) -> None:
        """S6: check the acknowledgement of a renewal, which the session's owner will rely on for a full TTL.

        Another leader may have been elected. An expiry may be in flight, proposed by this leader or by an earlier one.
        """
        if not message.alive:
            return
        core, session = process.replica.core, message.session
        local, heard = self._renewals[process.name, session, message.number]
        self._acknowledged(process, session, heard)
        self._require(core.role == LEADER, f"S6: renews session {session:x} although it is not the leader", process)
        self._renewed[process.name, session] = max(local, self._renewed.get((process.name, session), local))

    def lease_confirmed(self, process: SimProcess, session: int, sent: float) -> None:
        """S6: check the leader's own session too, if it `sent` the renewal (by its clock) while it led."""
        if process.replica.core.role == LEADER and sent > self._leads_since[process.name]:
            self._acknowledged(process, session, self._sim.time_of(process.name, sent) - _ROUNDING)

    def _acknowledged(self, process: SimProcess, session: int, since: float) -> None:
        core = process.replica.core
        self._require(
            core.is_established_leader, f"S6: renews session {session:x} before it has committed in its term", process
        )
        self._require(
            (core.term, session) not in self._ending,
            f"S6: renews session {session:x}, whose expiry it has proposed",
            process,
        )
        if core.settings.lease_reads:
            # The leader's lease rules out another election, which is just as safe.
            since = min(since, self._sim.timeline.now - core.settings.election_timeout[0] / max(self._sim.knobs.rates))
        self._require(
            self._was_followed(core.term, since),
            f"S6: renews session {session:x}, but no majority has confirmed its leadership since the request",
            process,
        )

    def _was_followed(self, term: int, since: float, requester: int | None = None) -> bool:
        """Return whether a quorum, counting the leader, has followed the leader of `term` at `since` or later.

        Responses that were already in flight prove nothing (pitfall 31). The disk `requester` counts too.
        """
        leader, followed_in = self._truth.leaders.get(term), self._followed_in

        def follows(name: str, record: MemberRecord) -> bool:
            disks = [record.incarnation] if record.incarnation else self._sim.disks_of(name)
            return any(disk in (leader, requester) or followed_in.get((term, disk), -1.0) >= since for disk in disks)

        process = self._sim.leader_of(term)
        if process is not None:
            self._configs.leads_with(process)
        return any(every_half(membership, follows) for membership in self._configs.of_term(term, since))

    # -----------------------------------------------------------------------------------------------------------------
    # What changed in a member.

    def after_input(self, process: SimProcess) -> None:
        core, seen = process.replica.core, self._seen[process.name]
        if (core.term, core.vote, core.role, core.commit) == (seen.term, seen.vote, seen.role, seen.commit):
            return
        if core.term != seen.term:
            self._require(core.term > seen.term, f"I6: the term decreases from {seen.term}", process)
        elif core.vote != seen.vote:
            self._require(not seen.vote, f"pitfall 3: vote {seen.vote!r} becomes {core.vote!r} in its term", process)
        if core.role == LEADER and (seen.role != LEADER or core.term != seen.term):
            self._elected(process)
        if core.commit != seen.commit:
            self._require(core.commit > seen.commit, f"I6: the commit index decreases from {seen.commit}", process)
            self._committed(process)
        self._seen[process.name] = Seen(core, self._configs.of(process)[0])

    def after_iteration(self, process: SimProcess) -> None:
        core, log = process.replica.core, process.replica.core.log
        self.after_input(process)
        self.members.after_iteration(process)
        seen, machine = self._seen[process.name], process.replica.machine
        self._require(core.applied >= seen.applied, f"I6: the applied index decreases from {seen.applied}", process)
        order = core.applied, core.handed, core.commit, log.last_index
        self._require(
            list(order) == sorted(order) and machine.applied_index == core.applied,
            f"I6: the indexes (applied, handed, commit, last) are inconsistent: {order}; "
            f"the state machine is at {machine.applied_index}",
            process,
        )
        seen.applied = core.applied
        if log.persisted > log.base:
            term, view = log.term_at(log.persisted), self._sim.disks[process.name].view
            self._require(
                term is not None and (view.holds(log.persisted, term) or log.persisted <= snapshot_of(process)),
                f"treats entry {log.persisted}/{term} as durable, but its disk ends at {view.last}",
                process,
            )
        if core.role == LEADER:
            self.members.length(process)
            self._check_progress(process)
        elif core.leader is not None:
            self._check_verified(process)

    def _check_progress(self, process: SimProcess) -> None:
        core = process.replica.core
        for name, progress in core.leading.progress.items():
            self._require(
                progress.match < progress.next <= core.log.last_index + 1
                and (progress.state == REPLICATE or not progress.inflight)
                and not (progress.state == REPLICATE and progress.paused)
                and progress.acked_round <= core.leading.rounds.newest
                and len(progress.inflight) <= core.settings.max_inflight_messages,
                f"its replication progress for {name} is invalid: {progress.state} {progress.match} {progress.next}",
                process,
            )
            known = core.term, progress.match
            if self._matches.get((process.name, name)) != known:
                self._matches[process.name, name] = known
                self._check_match(process, name, progress.match)

    def _check_match(self, process: SimProcess, name: str, match: int) -> None:
        """R2: the disk that identifies the follower holds, or once held, the entry at the leader's match index."""
        core = process.replica.core
        record, term = core.membership.members.get(name), core.log.term_at(match)
        if record is None or not record.incarnation or not match or term is None:
            return
        place = self._sim.place_of(record.incarnation)
        if place is not None and self._sim.disks[place].view.hard_state.term > core.term:
            return  # it had the entry when it acknowledged it, and has since truncated it for a newer leader
        self._require(
            self._sim.holds(record.incarnation, match, term),
            f"R2: counts {name} as holding entry {match}/{term}, "
            f"which that member's disk {record.incarnation:016x} does not hold",
            process,
        )

    def _check_verified(self, process: SimProcess) -> None:
        core = process.replica.core
        assert core.leader is not None
        leader = self._sim.leader_of(core.term)
        if leader is None:
            return
        log = leader.replica.core.log
        theirs, ours = log.term_at(core.verified), core.log.term_at(core.verified)
        self._require(
            core.verified <= log.last_index and (theirs == ours or None in (theirs, ours)),
            f"R3: treats entry {core.verified} as matching its leader's log, "
            f"but the term is {ours} here and {theirs} there",
            process,
        )

    def _elected(self, process: SimProcess) -> None:
        core, truth = process.replica.core, self._truth
        truth.note("elected")
        self._leads_since[process.name] = process.local()
        own = process.replica.identity.incarnation
        before = truth.leaders.setdefault(core.term, own)
        self._require(before == own, f"I1: two leaders in term {core.term}: {before:016x} and {own:016x}", process)
        membership = self._configs.before(process, core.leading.term_start)[1]
        self._require(self._configs.may_lead(process), f"R1: is the leader, but not a voter in {membership}", process)
        kept = self._sim.disks[process.name].view.hard_state
        self._require(
            (kept.term, kept.vote) == (core.term, process.member), f"R1: its own vote is not on disk: {kept}", process
        )
        votes = {voter for (term, voter), who in truth.counted.items() if term == core.term and who == own} | {own}
        self._require(
            self._configs.is_quorum(membership, votes),
            f"R1: elected without a quorum by {sorted(votes)} in term {core.term}; members are {membership}",
            process,
        )
        self._configs.leads_with(process)
        self._no_lease_of_another(process)
        # I4: the leader has every entry that was committed in an older term. It need not have all entries committed so
        # far, because its votes may arrive late, and another leader may commit in the meantime.
        index = truth.golden_before(core.term)
        if index > core.log.base:
            self._require(
                core.log.term_at(index) == truth.golden_at(index).term,
                f"I4: elected without entry {index} of term {truth.golden_at(index).term}, which is committed",
                process,
            )

    def _no_lease_of_another(self, process: SimProcess) -> None:
        """Check that no leader of a newer term is elected while another leader's lease is valid.

        An election in an older term, won by late votes, is harmless, because that leader has no followers.
        """
        for other in self._sim.alive():
            core = other.replica.core
            if other is not process and core.role == LEADER and core.term < process.replica.core.term:
                self._require(
                    core.lease_until() <= other.local(),
                    f"elected within the lease of {other.name}",
                    process,
                )

    # -----------------------------------------------------------------------------------------------------------------
    # What is committed.

    def _committed(self, process: SimProcess) -> None:
        core, seen = process.replica.core, self._seen[process.name]
        # A leader that commits its own removal may have stepped down already.
        if core.role == LEADER or (seen.role == LEADER and seen.term == core.term):
            self._rule_of_commit(process)
            self._agrees(process, min(core.commit, self._truth.committed))
            self._truth.extend(core)
        elif self._truth.committed < core.commit <= core.leader_persisted:
            self._rule_of_follower_commit(process)
            self._agrees(process, self._truth.committed)
            self._truth.extend(core)
        else:
            self._require(
                core.commit <= self._truth.committed,
                f"R3: commits {core.commit}, which its leader has not committed",
                process,
            )
        self._agrees(process, core.commit)

    def _rule_of_commit(self, process: SimProcess) -> None:
        core = process.replica.core
        term = core.log.term_at(core.commit)
        self._require(
            term == core.term, f"R2: commits entry {core.commit} of the older term {term} (pitfall 1)", process
        )
        assert term is not None
        sim, index = self._sim, core.commit
        configs = self._configs.in_log(process)
        known = max(at for at, _ in configs if at <= index or at == configs[0][0])
        # Another membership may have taken effect in this same step, before or after the commit.
        first = max(known, min(self._seen[process.name].config, configs[-1][0]))

        def has_it(name: str, record: MemberRecord) -> bool:
            disks = [record.incarnation] if record.incarnation else sim.disks_of(name)
            return any(sim.holds(disk, index, term) for disk in disks)

        self._require(
            any(every_half(membership, has_it) for at, membership in configs if at >= first),
            f"R2: commits {index}, which no quorum has on disk; members are {configs[-1][1]}",
            process,
        )

    def _rule_of_follower_commit(self, process: SimProcess) -> None:
        """R2 for a follower that commits before its leader. The committed membership counts, even if a newer one has
        been appended since the leader's announcement."""
        core, sim = process.replica.core, self._sim
        self._truth.note("a follower commits first")
        index, term = core.commit, core.log.term_at(core.commit)
        self._require(term == core.term, f"R2: commits {index} of term {term} before its leader (pitfall 1)", process)
        since, membership = self._configs.before(process, index + 1)
        self._require(since <= self._truth.committed, f"R2: commits membership {since} before its leader", process)

        def has_it(name: str, record: MemberRecord) -> bool:
            disks = [record.incarnation] if record.incarnation else sim.disks_of(name)
            return any(sim.holds(disk, index, core.term) for disk in disks)

        self._require(
            every_half(membership, has_it),
            f"R2: commits {index} before its leader, but no quorum has it on disk; members are {membership}",
            process,
        )

    def _agrees(self, process: SimProcess, index: int) -> None:
        log = process.replica.core.log
        if index > log.base:
            self._require(
                log.term_at(index) == self._truth.golden_at(index).term,
                f"I5: treats entry {index} of term {log.term_at(index)} as committed, "
                "but the committed entry has another term",
                process,
            )

    def applied(self, process: SimProcess, batch: Batch) -> None:
        """I5, I7: all members go through the same states."""
        machine = process.replica.machine
        self._require(
            self._truth.hashes.get(batch.last) == machine.state_hash, f"I7: its state diverged after {batch!r}", process
        )

    def installed(self, process: SimProcess, command: InstallSnapshot) -> None:
        """I8: after installing a snapshot, the member's state and the snapshot's term match the committed log."""
        self._truth.note("snapshot installed")
        if process.failure is not None:
            return
        meta, machine = command.meta, process.replica.machine
        self._require(
            machine.applied_index >= meta.index,
            f"I8: has applied only {machine.applied_index} after installing snapshot {meta.index}",
            process,
        )
        self._same_state(process)
        self._require(
            self._truth.golden_at(meta.index).term == meta.term,
            f"I8: snapshot {meta.index} has the wrong term {meta.term}",
            process,
        )

    # -----------------------------------------------------------------------------------------------------------------
    # Reads.

    def _on_read_ok(self, process: SimProcess, command: ReadOk) -> None:
        asked = process.replica.reads._in_flight
        for number in command.ids:
            for read in asked.get(number, ()):
                if isinstance(read, FlooredRead):
                    self._read_answered(process, read, command.index)

    def _read_answered(self, process: SimProcess, read: FlooredRead, index: int) -> None:
        core, truth = process.replica.core, self._truth
        self._require(
            index >= read.floor, f"R5: stale read index {index}; {read.floor} was committed before the request", process
        )
        leads, leases = core.role == LEADER, core.settings.lease_reads
        # A follower may have left its leader in this same iteration, so accept any recent leader.
        terms = (
            [core.term]
            if leads
            else sorted({core.term} | {term for (term, _), at in self._followed_in.items() if at >= read.invoked})
        )
        confirmed = any(self._was_followed(term, read.invoked) for term in terms)
        if not leads and not confirmed:
            # The reader's own member counts if the leader has received a request that it sent after the read began.
            requested = [
                term for term, at in self._requested_in.get(core.incarnation, {}).items() if at >= read.invoked
            ]
            confirmed = any(self._was_followed(term, read.invoked, core.incarnation) for term in requested)
        if leads and leases and not confirmed:
            # With a lease, a majority has promised not to vote yet. Each voter measures that time by its own clock.
            timeout = core.settings.election_timeout[0] / max(self._sim.knobs.rates)
            confirmed = self._was_followed(core.term, self._sim.timeline.now - timeout)
            truth.note("read answered within a lease")
        if leads or not leases:
            self._require(
                confirmed, "answers a read, but no majority has confirmed the leader since the request", process
            )
        truth.note("read answered by its leader" if leads else "read answered to a follower")

    def answered(self, process: SimProcess, read: FlooredRead) -> None:
        """Check that the local state is new enough when the caller is allowed to read it."""
        index = process.replica.machine.applied_index
        self._require(
            index >= read.floor,
            f"R5: a caller reads at index {index}, but {read.floor} was committed before the call",
            process,
        )


def _opinion(core: Core, sender: str) -> tuple[int, int]:
    progress = core.progress_of(sender)
    return (progress.match, progress.acked_round) if progress is not None else (0, 0)
