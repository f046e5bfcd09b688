"""Scenarios in which a new leader raises the protocol version that its log has stored."""

from dataclasses import replace
from functools import partial
from unittest.mock import patch

from coord._consensus.machine import commands, replies
from coord._consensus.raft.batch import COMMANDS, MEMBERSHIP, NOOP
from coord._consensus.raft.membership import ADD, FIRST_PROTOCOL, REMOVE, MemberChange
from coord._consensus.raft.membership_changes import changed_by, settled
from coord._consensus.raft.messages import Append, AppendResponse, HardState
from simulated.simulation.scenarios import leader_of, let_pass, quiet, until
from simulated.simulation.simulator import GroupSimulation
from support.raft_cluster import Disk, Member, batch, membership_batch, membership_with

_OLD = replace(membership_with(), protocol=1)
_RAISED = replace(_OLD, protocol=FIRST_PROTOCOL)


def stored(name, *memberships):
    """Return a member whose log has these memberships. Only the first is known to be committed."""
    batches = [membership_batch(1, index, each) for index, each in enumerate(memberships, 1)]
    return Member(name, "abc", disk=Disk(HardState(1, ""), batches=batches, commit=1))


def a_new_leader_raises_the_version_before_any_command(seed: int) -> None:
    """It does so although it has never heard which version the member "c" supports."""
    leader = stored("a", _OLD)
    leader.stand()
    leader.propose("x")
    assert [each.kind for each in leader.core.log.between(2, leader.core.log.last_index)] == [
        NOOP,
        MEMBERSHIP,
        COMMANDS,
    ]
    leader.acknowledged_by("b")
    assert leader.core.history.at(leader.core.commit)[1].protocol == FIRST_PROTOCOL


def a_new_leader_keeps_a_version_that_is_high_enough(seed: int) -> None:
    for version in FIRST_PROTOCOL, FIRST_PROTOCOL + 1:
        leader = stored("a", replace(_OLD, protocol=version))
        leader.stand()
        assert leader.core.history.latest_index == 1


def the_raise_keeps_an_uncommitted_joint_membership(seed: int) -> None:
    """The removal of "c" then needs "b", and continues only after the raise has committed."""
    joint = changed_by(_OLD, MemberChange(REMOVE, "c", 1))
    leader = stored("a", _OLD, joint)
    core = leader.core
    leader.stand()
    assert core.membership == replace(joint, protocol=FIRST_PROTOCOL)
    leader.acknowledged_by("c")
    assert core.commit == 1
    leader.acknowledged_by("b")
    assert core.membership == replace(settled(joint), protocol=FIRST_PROTOCOL)


def no_change_starts_before_the_raise_has_committed(seed: int) -> None:
    leader = stored("a", _OLD)
    core = leader.core
    leader.stand()
    leader.receive("b", AppendResponse(core.term, True, 2, core.leading.rounds.newest))
    assert core.is_established_leader
    verdict = core.change_members(leader.now, MemberChange(ADD, "d", core.history.latest_index, "ipc://d"))
    assert not verdict.index and verdict.again


def a_leader_repeats_a_raise_that_it_lacks(seed: int) -> None:
    """It received only its predecessor's first entry, or an older leader has truncated the raise."""
    for is_truncated in False, True:
        member = stored("b", _OLD)
        member.receive("a", Append(2, 1, 1, 1, 1, [batch(2, 2)]))
        if is_truncated:
            member.receive("a", Append(2, 2, 2, 1, 1, [membership_batch(2, 3, _RAISED)]))
            member.receive("c", Append(3, 2, 2, 1, 1, [batch(3, 3)]))
        assert member.core.membership == _OLD
        member.stand()
        assert member.core.membership == _RAISED


def a_command_that_is_resent_across_the_raise_gets_its_last_reply(seed: int) -> None:
    """The first copy is too new for the older leader's version, but only the next leader tells its sender."""
    sim, answers = GroupSimulation(seed, quiet(older_leaders=1.0)), []
    with sim.older_leaders.patched():
        leader = leader_of(sim)
        sender = next(process for process in sim.alive() if process is not leader)
        let_pass(sim, 1.0)
        sender.propose(commands.recall, ("lock",), answers.append)
        until(sim, lambda: answers, "the older leader's answer")
        assert replies.is_too_new(answers.pop())

        committed = sim.truth.committed
        sim.network.cut([(leader.name, sender.name)])
        sender.propose(commands.recall, ("lock",), answers.append)
        until(sim, lambda: sim.truth.committed > committed, "the first copy commits")
    sim.kill(leader.name)
    until(sim, lambda: answers, "an answer")
    let_pass(sim, 1.0)
    assert answers[0][0] == replies.OK, "reports a rejection, although the command has happened"


def a_snapshot_skips_a_rejection_as_too_new(seed: int) -> None:
    """The older leader has accepted the only copy of the command, and the snapshot does not have its reply."""
    knobs, answers = quiet(older_leaders=1.0), []
    knobs.options |= {"snapshot_entries": 10, "max_batch_bytes": 300, "session_ttl": 20.0}
    sim = GroupSimulation(seed, knobs)
    with sim.older_leaders.patched():
        leader = leader_of(sim)
        sender = next(process for process in sim.alive() if process is not leader)
        sender.propose(commands.recall, ("lock",), answers.append)
        until(sim, lambda: answers, "the sender has a session")
        let_pass(sim, 1.0)

        # The sender learns that the leader has accepted the command, but does not receive the entry.
        step = sender.replica.core.step
        with patch.object(sender.replica.core, "step", partial(_without_appends, step)):
            sender.propose(commands.recall, ("lock",), answers.append)
            for _ in range(20):
                sim.write(leader, 3)
                let_pass(sim, 0.2)
        until(sim, lambda: sender.replica.counters.snapshots_installed, "the sender installs a snapshot")
        until(sim, lambda: len(answers) == 2, "an answer")
    assert replies.is_too_new(answers[1])


def _without_appends(step, now, sender, incarnation, message):
    if not isinstance(message, Append):
        step(now, sender, incarnation, message)


PROTOCOL_SCENARIOS = [
    a_snapshot_skips_a_rejection_as_too_new,
    a_command_that_is_resent_across_the_raise_gets_its_last_reply,
    a_new_leader_raises_the_version_before_any_command,
    a_new_leader_keeps_a_version_that_is_high_enough,
    the_raise_keeps_an_uncommitted_joint_membership,
    no_change_starts_before_the_raise_has_committed,
    a_leader_repeats_a_raise_that_it_lacks,
]
