"""The follower's side of log replication: handling the leader's messages and responding to them (5.3)."""

from coord._consensus.raft import state
from coord._consensus.raft.batch import MEMBERSHIP, Batch
from coord._consensus.raft.membership import membership_in
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    ProposalsTaken,
    ProposeResponse,
    ReadFailed,
    ReadOk,
    ReadRequest,
    ReadResponse,
)
from coord._consensus.raft.roles import FOLLOWER
from coord._consensus.raft.state import RaftState


def follow(core: RaftState, sender: str, term: int) -> bool:
    """Accept `sender` as the leader of `term`.

    Returns False if this member has halted or if the term is stale. For a stale term, the caller must send the current
    term to the sender.
    """
    if term < core.term:
        return False
    if term == core.term and core.leader not in (None, sender):
        core.halt(
            f"{core.leader} and {sender} both claim to be the Raft leader of term {term}. "
            "Either two members have the same name, or a member has lost its record of a vote"
        )
        return False
    if core.role != FOLLOWER or core.leader != sender or term > core.term:
        core.become_follower(term, sender, f"{sender} leads")
        # The new leader's cluster time may be behind that of an older leader, and may already be recorded in entries.
        core.clock_base = 0
        core.election.leader_elected()
        core.refusing.clear()
    core.leader_contact = core.now
    state.reset_timer(core)
    return True


def on_append(core: RaftState, sender: str, message: Append) -> None:
    if not follow(core, sender, message.term):
        if not core.halted:
            core.send(sender, AppendResponse(core.term, False, message.prev_index, 0))
        return
    batches, previous, term = message.batches, message.prev_index, message.prev_term
    if previous < core.commit:
        # Committed entries are the same in every leader's log, so only later ones can be new.
        batches = [batch for batch in batches if batch.first > core.commit]
        previous, term = core.commit, core.log.term_at(core.commit) or 0
    if not _well_formed(batches, previous, term, message.term):
        return
    if core.log.term_at(previous) != term:
        hint_index, hint_term = core.log.newest_not_above(previous, term)
        stalled = core.disk_stalled()
        core.send(
            sender,
            AppendResponse(core.term, False, message.prev_index, message.round, hint_index, hint_term, stalled),
        )
        return
    if not _fits(core, batches, previous):
        return
    _accept(core, batches)
    # Acknowledge only what this message verified, even if the log is longer (pitfall 14).
    index = batches[-1].last if batches else previous
    core.verified = max(core.verified, index)
    follow_commit(core, message.commit, index)
    _acknowledge(core, sender, index, message.round)


def _acknowledge(core: RaftState, leader: str, index: int, round_number: int) -> None:
    """Acknowledge the entries up to `index` once they are durable. Appends that share a disk write get a single
    response."""
    deferred_sends = core.writes.deferred_sends
    earlier = deferred_sends[-1].message if deferred_sends and deferred_sends[-1].to == leader else None
    if isinstance(earlier, AppendResponse) and earlier.success and earlier.term == core.term:
        index, round_number = max(index, earlier.index), max(round_number, earlier.round)
        deferred_sends.pop()
    core.send_when_durable(leader, AppendResponse(core.term, True, index, round_number, disk_slow=core.disk_stalled()))


def on_heartbeat(core: RaftState, sender: str, message: Heartbeat) -> None:
    if not follow(core, sender, message.term):
        if not core.halted:
            core.send(sender, HeartbeatResponse(core.term, 0, 0))
        return
    follow_commit(core, message.commit, core.verified)
    if message.round > core.answered_round:
        core.answered_round = message.round
        core.send(sender, HeartbeatResponse(core.term, message.round, core.verified, core.disk_stalled()))


def on_read_response(core: RaftState, sender: str, message: ReadResponse) -> None:
    if message.term != core.term or core.leader != sender:
        return
    # The index has committed. The leader would otherwise report that only after this member's own sync.
    follow_commit(core, message.index, core.verified)
    ids = core.forwarded.answered(message.number)
    if ids:
        core.command(ReadOk(ids, message.index) if message.index else ReadFailed(ids))


def on_propose_response(core: RaftState, sender: str, message: ProposeResponse) -> None:
    if message.term > core.term:
        core.become_follower(message.term, None, f"{sender} is in a newer term")
    elif message.term == core.term and core.leader == sender:
        core.command(ProposalsTaken(message.stream, message.expected, message.accepting))


def forward_reads(core: RaftState) -> None:
    """Send the leader a single request for all new local reads, or resend a request that has not been answered."""
    assert core.leader is not None
    number = core.forwarded.next_request(core.now, core.read_retry)
    if number is not None:
        core.send(core.leader, ReadRequest(core.term, number))


def _accept(core: RaftState, batches: list[Batch]) -> None:
    """Append the new batches. Truncate the local log only where it conflicts, never just because it is longer (pitfall
    13)."""
    log = core.log
    for batch in batches:
        if log.term_at(batch.first) == batch.term:
            continue
        if batch.first <= log.last_index:
            core.truncate_from(batch.first)
        core.append(batch)


def follow_commit(core: RaftState, committed: int, verified: int) -> None:
    """Advance the commit index towards the leader's commit index.

    Only whole batches are committed, and only entries that this member is known to share with the leader (pitfall 17).
    """
    index = committed if committed < verified else verified
    if index > core.commit:
        core.commit, _ = core.log.newest_not_above(index, core.term)
        if core.pull is not None and core.pull.meta.index <= core.commit:
            # The log caught up without the snapshot. A pull that no member serves must not prevent campaigning.
            core.pull = None


def _fits(core: RaftState, batches: list[Batch], previous: int) -> bool:
    """Return whether a correct leader could have sent these batches.

    The leader's log is known to match the local log at index `previous`.

    Members share whole batches, and a leader never retracts entries that it has sent in its term.
    """
    log = core.log
    if not log.ends_batch(previous):
        return False
    for batch in batches:
        if batch.first > log.last_index:
            break
        held = log.batch_at(batch.first)
        if held.term != batch.term:
            return batch.first > core.verified
        if held.last != batch.last:
            return False
    return True


def _well_formed(batches: list[Batch], previous: int, term: int, leader_term: int) -> bool:
    """Return whether the batches directly follow the entry at (previous, term).

    Each batch must also be valid for a leader whose term is `leader_term`.
    """
    for batch in batches:
        if batch.first != previous + 1 or not term <= batch.term <= leader_term:
            return False
        if batch.kind == MEMBERSHIP:
            try:
                membership_in(batch)
            except ValueError:
                return False
        previous, term = batch.last, batch.term
    return True
