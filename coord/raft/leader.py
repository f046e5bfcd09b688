"""A leader: its appends, heartbeats and rounds, what follows from the answers, and what commits (5.3, 5.4).

What must not live here: one follower's bookkeeping (`coord.raft.progress`), quorum arithmetic (`coord.raft.quorum`),
snapshots (`coord.raft.snapshot_transfer`).
"""

from __future__ import annotations

import math
from dataclasses import replace

from coord.raft import leadership_transfer, membership_changes, snapshot_transfer
from coord.raft.batch import NOOP, encode_entry
from coord.raft.commit_notices import Notices
from coord.raft.leader_state import LeaderState
from coord.raft.membership import MemberRecord, Membership
from coord.raft.messages import (
    Append,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    Introduce,
    Propose,
    ProposeResponse,
    ReadOk,
    ReadRequest,
    ReadResponse,
)
from coord.raft.progress import PROBE, REPLICATE, SNAPSHOT, Progress
from coord.raft.quorum import held_by_all
from coord.raft.read_index import Reader
from coord.raft.roles import LEADER
from coord.raft.state import State

#: Streams of proposals remembered for each member.
_STREAMS_KEPT = 4
#: A stream is acknowledged each time it passes a multiple of this many entries, long before its sender's window fills.
_ENTRIES_PER_RESPONSE = 128


def lead(core: State) -> None:
    """Become the leader of this term. Its first entry lets older ones commit (5.4.2), and says why there was an
    election. If the log is empty, the first entry is the membership instead."""
    core.change_role(LEADER, core.name, core.reason)
    core.election.leader_elected()
    core.clock_base, core.led_since = max(core.clock_base, core.log.last_time), core.now
    core.leading = leading = LeaderState(
        term_start=core.log.last_index + 1,
        heartbeat_due=core.now + core.settings.heartbeat,
        progress={name: Progress(core.log.last_index + 1, core.now) for name in core.others},
        notices=Notices(core.settings.commit_pause),
        lease_not_before=core.now,
    )
    leading.rounds.begin(core.now)
    for read_id in core.forwarded.drop():
        leading.reads.add(read_id, parked=True)
    founding = membership_to_pin(core, leading) if core.log.last_index == 0 else None
    if founding is not None:
        core.append_membership(founding)
    else:
        core.append_entries(NOOP, [encode_entry(f"{core.name} {core.reason}".encode())])


def tick_leader(core: State, leading: LeaderState) -> None:
    if core.now >= leading.heartbeat_due:
        leadership_transfer.repeat(core, leading)
        _mind_the_host(core, leading, core.now - leading.heartbeat_due)
        leading.rounds.begin(core.now)
        leading.heartbeat_due = core.now + core.settings.heartbeat
        _acknowledge_proposals(core, leading)
        membership_changes.drop_departed(core, leading)
        _settle_members(core, leading)
        if core.leading is None:
            return  # It was removed or demoted, and has stepped down.
        _introduce(core, leading)
    if core.now - core.quorum_contact() > core.settings.election_timeout[1]:
        # Check-quorum: without it, a leader that is heard but hears nobody would lead for ever (trap 8).
        core.become_follower(core.term, None, "heard from no quorum for an election timeout")
    elif not core.disk_stalled():
        leading.stall_handled = False
    elif core.voters != (core.name,) and leading.transfer_state is None:
        # Heartbeats go on while a disk hangs, so only the leader itself can end this (trap 45).
        if leading.stall_handled or leadership_transfer.begin(core, None):
            core.become_follower(core.term, None, "its disk has stalled")
        leading.stall_handled = True


def _mind_the_host(core: State, leading: LeaderState, late: float) -> None:
    """A host that paused this leader for long will do so again. So once awake, the leader hands over to a voter that
    answers promptly; if none does, the other hosts are no better."""
    core.overslept += late
    if late > core.settings.election_timeout[0]:
        leading.woke_at = core.now
    elif leading.woke_at > float("-inf"):
        target, leading.woke_at = leadership_transfer.best_target(core, leading, leading.woke_at), float("-inf")
        if target is not None:
            leadership_transfer.begin(core, target)


def replicate_all(core: State, leading: LeaderState) -> None:
    """Send every follower the entries that it lacks, and a heartbeat if no append tells it of the newest round or
    commit index."""
    if leading.reads.gathering:
        leading.reads.ride(leading.rounds.begin(core.now), core.commit_bound)
    if core.quorums == ((core.name,),):
        confirm_reads(core, leading)
    built: dict[tuple[int, int], Append] = {}
    notices, newest, last = leading.notices, leading.rounds.newest, core.log.last_index
    due, notices.waiting = core.now >= notices.due, False
    leading.append_due = math.inf
    for name, progress in leading.progress.items():
        if progress.deferred_to == last and _may_wait(core, leading, name, progress):
            leading.append_due = min(leading.append_due, progress.deferred_until)
            continue
        if progress.next <= last or progress.state != REPLICATE:
            _replicate(core, leading, name, progress, built)
        if progress.sent_round == newest and progress.sent_commit >= core.commit:
            continue
        commit = progress.match if progress.match < core.commit else core.commit
        urgent = due or progress.sent_commit < notices.awaited.get(name, 0)
        if progress.sent_round < newest or (urgent and progress.sent_commit < commit):
            core.send(name, Heartbeat(core.term, core.commit, newest))
            progress.sent_round = newest
            progress.sent_commit = max(progress.sent_commit, commit)
        elif progress.sent_commit < commit:
            notices.waiting = True


def _may_wait(core: State, leading: LeaderState, name: str, progress: Progress) -> bool:
    """Return whether deferred entries are unsent and not yet due, and nothing else has to be sent to this follower."""
    return (
        progress.next <= progress.deferred_to
        and core.now < progress.deferred_until
        and progress.state == REPLICATE
        and progress.sent_round == leading.rounds.newest
        and progress.sent_commit >= leading.notices.awaited.get(name, 0)
    )


def _replicate(
    core: State, leading: LeaderState, name: str, progress: Progress, built: dict[tuple[int, int], Append]
) -> None:
    log, settings = core.log, core.settings
    while progress.may_send(settings.max_inflight_messages, settings.max_inflight_bytes):
        previous = progress.next - 1
        if previous == log.last_index and progress.state != PROBE:
            return
        term = log.term_at(previous)
        if term is None:
            snapshot_transfer.offer(core, leading, name, progress)
            return
        batches = log.from_index(progress.next, settings.max_append_bytes) if previous < log.last_index else []
        last = batches[-1].last if batches else previous
        message = built.get((previous, last))
        if message is None:
            # The same object for every follower at the same place, so that it is encoded once.
            message = Append(core.term, previous, term, core.commit, leading.rounds.newest, batches)
            built[previous, last] = message
        core.send(name, message)
        progress.sent(last, sum(len(batch.data) for batch in batches), leading.rounds.newest)
        progress.sent_round = leading.rounds.newest
        progress.sent_commit = max(progress.sent_commit, min(core.commit, last))
        if last == log.last_index:
            return


def on_append_response(core: State, sender: str, message: AppendResponse) -> None:
    leading = _leading_in(core, sender, message.term)
    if leading is None or (progress := leading.progress.get(sender)) is None:
        return
    progress.disk_slow = message.disk_slow
    note_round(core, leading, progress, message.round)
    if not message.success:
        _refused(core, leading, sender, progress, message)
    elif _ends_a_batch(core, message.index):
        if progress.acked(message.index):
            if message.index > core.commit:
                advance_commit(core, leading)
            leadership_transfer.proceed(core)
        # A probe ends with its own answer, not with a late one to an earlier append.
        probed = progress.state == PROBE and message.round >= progress.probe_round
        if probed or (progress.state == SNAPSHOT and core.log.term_at(progress.match) is not None):
            # The snapshot need not be the newest, if the log reaches back to it: a member that had to begin again with
            # each new one might never end.
            progress.become_replicate()


def on_heartbeat_response(core: State, sender: str, message: HeartbeatResponse) -> None:
    leading = _leading_in(core, sender, message.term)
    if leading is None or (progress := leading.progress.get(sender)) is None:
        return
    progress.disk_slow = message.disk_slow
    note_round(core, leading, progress, message.round)
    if progress.state == PROBE and progress.probe_sent < message.round:
        progress.paused = False
    elif progress.state == REPLICATE and progress.lost_since(message.round, message.verified):
        progress.become_probe(progress.match + 1)
    elif progress.state == REPLICATE and progress.inflight:
        _ask_again(core, leading, sender, progress, message)


def _ask_again(core: State, leading: LeaderState, name: str, progress: Progress, message: HeartbeatResponse) -> None:
    """The follower has received an append and not acknowledged it. Either the answer waits for the disk, or it was
    lost, and then nothing else would ever bring it (trap 20). So ask for it with an empty append, at most once a
    heartbeat."""
    last, size, round_number = progress.inflight[0]
    sent_at = leading.rounds.sent_at(round_number)
    if message.disk_slow or message.verified < last or sent_at is None:
        return
    if core.now - sent_at < core.settings.heartbeat:
        return
    term = core.log.term_at(last)
    if term is None:
        progress.become_probe(progress.match + 1)
        return
    newest = leading.rounds.newest
    progress.inflight[0] = (last, size, newest)
    core.send(name, Append(core.term, last, term, core.commit, newest))


def on_read_request(core: State, sender: str, message: ReadRequest) -> None:
    if core.leading is not None and message.term == core.term:
        add_read(core, core.leading, (sender, message.number))
    else:
        core.send(sender, ReadResponse(core.term, message.number, 0))


def on_propose(core: State, sender: str, message: Propose) -> None:
    """Take a member's entries in order and without a gap, whatever was lost or repeated on the way.

    No caller waits for the response, which only stops the sender from retrying after several heartbeats. So unless
    something went wrong, one response with the next heartbeat covers all messages until then.
    """
    leading = core.leading
    if leading is None or message.term != core.term:
        core.send(sender, ProposeResponse(core.term, message.stream, 0, False))
        return
    # Several streams are remembered: a late message of an older one must not make the leader forget the newest.
    streams = leading.proposed.setdefault(sender, {})
    before = expected = streams.get(message.stream, 0)
    if message.number <= expected < message.number + len(message.entries):
        fresh = message.entries[expected - message.number :]
        # No correct member sends an entry too large for a batch. Once appended, it could never be sent to any follower.
        fitting = [entry for entry in fresh if len(entry) <= core.settings.max_batch_bytes]
        if not fitting:
            expected += len(fresh)
        elif first := core.propose(core.now, fitting):
            expected += len(fresh)
            leading.notices.forwarded.append((core.log.last_index, sender))
            _defer_for_others(core, leading, sender, first)
    streams[message.stream] = expected
    if len(streams) > _STREAMS_KEPT:
        del streams[next(iter(streams))]
    in_order = message.number == before < expected
    if in_order and before // _ENTRIES_PER_RESPONSE == expected // _ENTRIES_PER_RESPONSE:
        leading.unacknowledged[sender, message.stream] = expected
    else:
        leading.unacknowledged.pop((sender, message.stream), None)
        core.send(sender, ProposeResponse(core.term, message.stream, expected, core.accepting))


def _defer_for_others(core: State, leading: LeaderState, sender: str, first: int) -> None:
    """The proposer needs its entries before it can reply. If it and the leader are a quorum, the commit needs no other
    follower, so those get several writes and their commit index in one later append."""
    if core.is_quorum_with(sender):
        for name, progress in leading.progress.items():
            if name != sender:
                progress.defer(first, core.log.last_index, core.now + core.settings.append_pause)


def _acknowledge_proposals(core: State, leading: LeaderState) -> None:
    for (name, stream), expected in leading.unacknowledged.items():
        core.send(name, ProposeResponse(core.term, stream, expected, core.accepting))
    leading.unacknowledged.clear()


def add_read(core: State, leading: LeaderState, reader: Reader) -> None:
    if core.now < core.lease_until():
        _answer_read(core, leading, core.commit, [reader])
    else:
        leading.reads.add(reader, parked=not core.leads_surely)


def confirm_reads(core: State, leading: LeaderState) -> None:
    newest, progress = leading.rounds.newest, leading.progress

    def answered(name: str) -> int:
        if name == core.name:
            return newest
        return progress[name].acked_round if name in progress else 0

    confirmed = held_by_all(core.quorums, answered)
    for index, readers in leading.reads.confirmed(confirmed, core.commit):
        _answer_read(core, leading, index, readers)


def advance_commit(core: State, leading: LeaderState) -> bool:
    """Commit what a quorum has on disk, if the last entry of it is of this term (5.4.2, trap 1). The leader's own copy,
    too, counts only once it is durable, even if it is the whole quorum (trap 36). False: there is nothing new."""
    before, index = core.commit, held_by_all(core.quorums, core.match)
    if index <= before or core.log.term_at(index) != core.term:
        return False
    leading.notices.committed(core.now, index)
    core.commit = index
    leading.reads.unpark()
    if leading.announced > before and leading.reads.confirming:
        confirm_reads(core, leading)
    if leading.term_start > before or core.history.latest_index > before:
        # Only these commits let the members be changed; with each heartbeat the leader looks anyway.
        _settle_members(core, leading)
    return True


def _settle_members(core: State, leading: LeaderState) -> None:
    """Append a membership with what was learned about the members; if nothing was, go on with the change under way."""
    pin = membership_to_pin(core, leading) if core.leads_surely else None
    if pin is not None:
        core.append_membership(pin)
    else:
        membership_changes.advance(core, leading)


def membership_to_pin(core: State, leading: LeaderState) -> Membership | None:
    """The membership in force, with what this leader has learned since: the group number, each member's incarnation,
    the protocol version that it speaks, and so the version in force. None when nothing is new, while a change is under
    way, or while handing over, since one more entry would make the target's log too short."""
    index, membership = core.history.latest_index, core.membership
    if index > core.commit or leading.transfer_state is not None or membership.outgoing:
        return None
    pinned = membership
    if not pinned.group_number:
        pinned = replace(pinned, group_number=core.rng.getrandbits(64) | 1)
    for name, record in membership.members.items():
        if not record.incarnation or core.speaks.get(name) != record.protocol:
            known = _as_heard(core, name, record)
            if known != record:
                pinned = pinned.with_record(name, known)
    protocol = min([record.protocol for record in pinned.members.values()])
    if protocol > pinned.protocol:
        pinned = replace(pinned, protocol=protocol)
    return pinned if pinned is not membership else None


def _as_heard(core: State, name: str, record: MemberRecord) -> MemberRecord:
    incarnation, speaks = core.seen.get(name, 0), core.speaks.get(name, 0)
    if name == core.name:
        # While this leader is being replaced, the record is its successor's.
        incarnation = core.incarnation if core.membership.has(name, core.incarnation) else 0
    if not record.incarnation and incarnation:
        record = replace(record, incarnation=incarnation)
    # Also when the member speaks an older version than before: it may go back until the version in force has risen.
    news = speaks not in (0, record.protocol) and record.incarnation
    return replace(record, protocol=speaks) if news else record


def _introduce(core: State, leading: LeaderState) -> None:
    """Introduce this leader to members that have not answered it yet, or not for a while: they may not know it, or its
    address, or even which group they belong to."""
    for name, progress in leading.progress.items():
        if progress.acked_round == 0 or core.now - progress.contact > core.settings.election_timeout[0]:
            core.command(Introduce(name))


def _leading_in(core: State, sender: str, term: int) -> LeaderState | None:
    """Return the leader's state if this member leads in a response's `term`. A newer term ends the leadership."""
    if term > core.term:
        core.become_follower(term, None, f"{sender} is in a newer term")
        return None
    if term < core.term:
        return None
    return core.leading


def _ends_a_batch(core: State, index: int) -> bool:
    """A correct acknowledgement names the end of a batch that this leader sent, or an index that committed long ago."""
    return index < core.log.base or core.log.ends_batch(index)


def _refused(core: State, leading: LeaderState, sender: str, progress: Progress, message: AppendResponse) -> None:
    """The logs differ at `message.index`. Find an earlier place in one step with the follower's hint (5.3)."""
    if progress.state == REPLICATE:
        # Ignore refusals of appends sent before the present attempt began: when messages overtake each other, a whole
        # window is refused, and each of these answers would cost another window.
        if message.index >= progress.match and message.round >= progress.probe_round:
            progress.become_probe(progress.match + 1)
            progress.probe_round = leading.rounds.begin(core.now)
        return
    if progress.state != PROBE or message.index != progress.next - 1:
        return
    progress.paused = False
    if message.index <= progress.match:
        # The follower acknowledged this entry and has lost it: a damaged disk. So its acknowledgements no longer count.
        progress.match = 0
    log = core.log
    if message.index <= log.base or message.hint_index < log.base:
        snapshot_transfer.offer(core, leading, sender, progress)
        return
    index, _ = log.newest_not_above(message.hint_index, message.hint_term)
    if index >= message.index:
        index = log.batch_at(message.index).first - 1
    progress.next = max(progress.match, index) + 1


def note_round(core: State, leading: LeaderState, progress: Progress, number: int) -> None:
    if progress.acked_round < number <= leading.rounds.newest:
        progress.acked_round = number
        sent_at = leading.rounds.sent_at(number)
        if sent_at is not None:
            progress.contact = max(progress.contact, sent_at)
            progress.round_trip = core.now - sent_at
        if leading.reads.confirming:
            confirm_reads(core, leading)


def _answer_read(core: State, leading: LeaderState, index: int, readers: list[Reader]) -> None:
    local = []
    for reader in readers:
        if isinstance(reader, int):
            local.append(reader)
        else:
            follower, number = reader
            leading.notices.awaited[follower] = core.commit
            core.send(follower, ReadResponse(core.term, number, index))
    if local:
        core.command(ReadOk(local, index))
