"""Leadership transfer (dissertation 3.10). A target that cannot take over says so (trap 35).

The leader stops taking entries, waits until the target holds all of its log, gives up its lease, and tells the target
to campaign at once. The message names the last index, so one entry appended after an abort makes it void (trap 32).
"""

from __future__ import annotations

from coord.raft.batch import NOOP, encode_entry
from coord.raft.leader_state import LeaderState
from coord.raft.messages import TimeoutNow, TransferRefused
from coord.raft.progress import PROBE, REPLICATE
from coord.raft.state import State
from coord.raft.transfers import Transfer

#: How often a leader of negative priority tries each of the others: during a transfer it takes no entries.
_TRIES_MAX = 3


def begin(core: State, to: str | None) -> str:
    """Start handing over. "" when begun, else why not."""
    leading = core.leading
    if leading is None:
        return "not the leader"
    if leading.transfer_state is not None:
        return f"already handing over to {leading.transfer_state.target}"
    target = to if to is not None else best_target(core, leading, core.now - core.settings.election_timeout[0])
    if target is None:
        return "no follower could lead"
    if target == core.name:
        return "already the leader"
    voters = [name for name, member in core.membership.members.items() if member.voter]
    if target not in voters:
        return f"{target!r} is not a voter; voters are {', '.join(voters)}"
    leading.transfer_failure = ""
    leading.transfer_state = Transfer(target, core.now + core.settings.election_timeout[0])
    proceed(core)
    return ""


def best_target(core: State, leading: LeaderState, since: float) -> str | None:
    """Of the voters that answered a message sent after `since` and whose disk is not slow, the one with most of the
    log. One that did not take over when asked comes last: it may prefer never to lead, and would be asked for ever."""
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


def proceed(core: State) -> None:
    """Tell the target to campaign once it has the whole log."""
    state = core.leading.transfer_state if core.leading is not None else None
    if state is None or state.told or core.match(state.target) < core.log.last_index:
        return
    state.told = True
    _tell(core, state)


def tick(core: State) -> None:
    leading = core.leading
    if leading is not None and leading.transfer_state is not None and core.now >= leading.transfer_state.deadline:
        abort(core, leading, f"{leading.transfer_state.target} did not take over in time")


def repeat(core: State, leading: LeaderState) -> None:
    """With each heartbeat: tell the target again, since the message may have been lost. Without a transfer under way, a
    leader of negative priority looks for a successor."""
    if leading.transfer_state is not None:
        if leading.transfer_state.told:
            _tell(core, leading.transfer_state)
    elif core.settings.priority < 0:
        target = best_target(core, leading, core.now - core.settings.election_timeout[0])
        # No entries are taken while a target catches up, so choose only one that has all committed entries already.
        if target is not None and leading.progress[target].declined < _TRIES_MAX and core.match(target) >= core.commit:
            begin(core, target)


def abort(core: State, leading: LeaderState, reason: str) -> None:
    """Go on leading. The new entry makes a late TimeoutNow void; the read lease waits until no election started by one
    can succeed."""
    assert leading.transfer_state is not None
    target, told = leading.transfer_state.target, leading.transfer_state.told
    leading.transfer_state, leading.transfer_failure = None, reason
    if target in leading.progress:
        leading.progress[target].declined += 1
    if told:
        leading.lease_not_before = core.now + core.settings.election_timeout[1]
        core.append_entries(NOOP, [encode_entry(b"")])
        # Until a quorum has this entry, a late TimeoutNow can still lead to a new leader in spite of the lease.
        leading.lease_after_index = core.log.last_index


def on_transfer_refused(core: State, sender: str, message: TransferRefused) -> None:
    leading = core.leading
    if leading is None or message.term != core.term:
        return
    if leading.transfer_state is not None and leading.transfer_state.target == sender:
        abort(core, leading, f"{sender} refused: {message.reason}")


def _tell(core: State, state: Transfer) -> None:
    core.send(state.target, TimeoutNow(core.term, core.log.last_index))
