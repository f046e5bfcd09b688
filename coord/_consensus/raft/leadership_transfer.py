"""Leadership transfer (dissertation 3.10). A target that cannot take over rejects the transfer explicitly (pitfall 35).

The leader stops accepting entries, waits until the target has its whole log, gives up its lease, and asks the target to
campaign immediately. The request contains the last log index, so appending one entry after an abort invalidates it
(pitfall 32).
"""

from coord._consensus.raft.batch import NOOP, encode_entry
from coord._consensus.raft.leader_state import LeaderState
from coord._consensus.raft.messages import TimeoutNow, TransferRefused
from coord._consensus.raft.progress import PROBE, REPLICATE
from coord._consensus.raft.state import RaftState
from coord._consensus.raft.transfers import Transfer

#: Transfer attempts per target for a leader with a negative priority. Limited because transfers block writes.
_TRIES_MAX = 3


def begin(core: RaftState, to: str | None) -> str:
    """Start a leadership transfer. Return "" on success, or the reason why the transfer cannot start."""
    leading = core.leading
    if leading is None:
        return "not the Raft leader"
    voters = [name for name, member in core.membership.members.items() if member.voter]
    if to not in (None, core.name, *voters):  # comes first, because a retry cannot help
        return f"{to!r} is not a voter. The voters are {', '.join(voters)}"
    if leading.transfer_state is not None:
        return f"a leadership transfer to {leading.transfer_state.target} is already in progress"
    target = to if to is not None else best_target(core, leading, core.now - core.settings.election_timeout[0])
    if target is None:
        return "no follower is ready to become the Raft leader"
    if target == core.name:
        return "already the Raft leader"
    leading.transfer_failure = ""
    leading.transfer_state = Transfer(target, core.now + core.settings.election_timeout[0])
    proceed(core)
    return ""


def best_target(core: RaftState, leading: LeaderState, since: float) -> str | None:
    """Return the best voter to transfer leadership to, or None.

    This is the voter with the longest log among those that have a healthy disk and responded to a message sent after
    `since`. Voters that declined earlier transfers rank last, because they may be configured never to lead and would
    otherwise be chosen every time.
    """
    fit = [
        name
        for name, member in core.membership.members.items()
        if member.voter
        and name != core.name
        and name not in core.gone
        and not leading.progress[name].disk_slow
        and leading.progress[name].state in (PROBE, REPLICATE)
        and leading.progress[name].match > 0
        and leading.progress[name].contact >= since
    ]
    return max(fit, key=lambda name: (-leading.progress[name].declined, leading.progress[name].match), default=None)


def proceed(core: RaftState) -> None:
    """Send `TimeoutNow` to the target once it has the whole log."""
    state = core.leading.transfer_state if core.leading is not None else None
    if state is None or state.notified or core.match(state.target) < core.log.last_index:
        return
    state.notified = True
    _send_timeout_now(core, state)


def tick(core: RaftState) -> None:
    leading = core.leading
    if leading is not None and leading.transfer_state is not None and core.now >= leading.transfer_state.deadline:
        abort(core, leading, f"{leading.transfer_state.target} did not take over in time")


def repeat(core: RaftState, leading: LeaderState) -> None:
    """Resend `TimeoutNow` on each heartbeat, in case it was lost. If no transfer is in progress and this leader has a
    negative priority, look for a successor."""
    if leading.transfer_state is not None:
        if leading.transfer_state.notified:
            _send_timeout_now(core, leading.transfer_state)
    elif core.settings.priority < 0:
        target = best_target(core, leading, core.now - core.settings.election_timeout[0])
        # Writes are blocked while a target catches up, so choose only a target that has all committed entries.
        if target is not None and leading.progress[target].declined < _TRIES_MAX and core.match(target) >= core.commit:
            begin(core, target)


def abort(core: RaftState, leading: LeaderState, reason: str) -> None:
    """Abort the transfer and remain the leader.

    If `TimeoutNow` was already sent, it may still arrive. The leader therefore appends an entry that invalidates the
    message, and suspends its read lease until the message can no longer lead to a successful election.
    """
    assert leading.transfer_state is not None
    target, notified = leading.transfer_state.target, leading.transfer_state.notified
    leading.transfer_state, leading.transfer_failure = None, reason
    if target in leading.progress:
        leading.progress[target].declined += 1
    if notified:
        leading.lease_not_before = core.now + core.settings.election_timeout[1]
        core.append_entries(NOOP, [encode_entry(b"")])
        # Until a quorum has this entry, a late TimeoutNow can still lead to a new leader in spite of the lease.
        leading.lease_after_index = core.log.last_index


def on_transfer_refused(core: RaftState, sender: str, message: TransferRefused) -> None:
    leading = core.leading
    if leading is None or message.term != core.term:
        return
    if leading.transfer_state is not None and leading.transfer_state.target == sender:
        abort(core, leading, f"{sender} refused: {message.reason}")


def _send_timeout_now(core: RaftState, state: Transfer) -> None:
    core.send(state.target, TimeoutNow(core.term, core.log.last_index))
