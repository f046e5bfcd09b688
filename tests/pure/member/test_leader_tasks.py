"""What a new leader proposes on its own."""

from coord._consensus.machine import commands
from coord._consensus.machine.state_machine import Machine
from coord._member.leader_tasks import LeaderTasks
from coord.options import Options
from support.raft_cluster import Member


def test_a_leader_whose_state_lags_its_commit_index_does_not_take_the_group_for_empty() -> None:
    core, machine = Member("a", "abc").lead().core, Machine()
    tasks = LeaderTasks(core, machine, Options(), lambda reads: None, 0, lambda: 1_800_000_000.0)
    last = core.log.last_index
    tasks.when_due()
    assert core.log.last_index == last
    assert tasks.deadline() <= core.now

    machine.skip(last, 0)
    tasks.when_due()
    [payload] = core.log.batch_at(core.log.last_index).payloads()
    assert commands.kind_of(payload) == commands.BEGIN_EPOCH
