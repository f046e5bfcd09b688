"""Lock handles, decorators and elections that were created at import work after a fork and after a restart."""

import pytest

import coord
from coord._consensus.names import election_lock
from coord._features.calls.caller import caller_of
from support.waiting import MAX_WAIT, until


class Module:
    """The handles and decorated functions that an application creates at import."""

    def __init__(self, here, prefix):
        self.lock = here.lock(prefix + "lock", shared=True)
        self.election = here.election(prefix + "election")
        self.locked = here.locked(lambda customer: f"{prefix}{customer}")(lambda hold, customer: hold.held())
        self.leader_only = here.leader_only(prefix + "leader")(lambda leadership, region: leadership.held())

    def use(self):
        with self.lock as hold:
            assert hold.held()
        with self.election.lead(MAX_WAIT) as leadership:
            assert leadership.held()
        assert self.locked(7)
        until(lambda: self.leader_only("eu"), "to lead")


@pytest.mark.only_on("fork")
def test_a_child_that_is_forked_inside_a_block_has_its_own_holds(here, prefix, fork):
    module = Module(here, prefix)
    inherited = module.lock.__enter__()
    fork()
    module.use()
    own = module.lock.acquire()
    module.lock.release()
    assert not own.held()
    assert not inherited.held()
    assert len(module.lock.describe().holders) == 1


@pytest.mark.only_on("fork")
def test_a_child_campaigns_for_leader_only_from_its_own_first_call(here, prefix, fork):
    module = Module(here, prefix)
    until(lambda: module.leader_only("eu"), "to lead")
    fork()
    assert module.locked(7)  # a request for the election's lock would have come first
    view = caller_of(here).view
    name = election_lock(prefix + "leader")
    assert not view.lock(name).queue
    assert module.leader_only("eu") is None
    until(lambda: view.lock(name).queue, "the child's campaign")


@pytest.mark.only_on("open")
def test_handles_work_after_a_restart_and_old_holds_stay_lost(create, prefix):
    here = create()
    module = Module(here, prefix)
    with here:
        module.use()
        old = module.lock.acquire()
    with here:
        module.use()
        assert not old.held()
        with pytest.raises(coord.LockLost):
            old.check()
