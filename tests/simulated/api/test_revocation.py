"""Revoking one hold, in virtual time."""

import pytest

from coord._client.lock_requests import LockRequests
from coord._consensus.machine.state_machine import Machine
from coord._features.calls.caller import caller_of
from coord._features.calls.revocation import revoke
from coord._features.hold import request_of
from coord.testing import Group


@pytest.fixture
def group():
    with Group(virtual=True) as made:
        made.leader()
        made.run(3)
        yield made


def revoke_first(group, name="l"):
    caller = caller_of(group.leader())
    holder = caller.view.lock(name).holders[0]
    assert revoke(caller, name, holder.session, holder.token)


@pytest.mark.parametrize("options", [{}, {"cached": True}, {"ttl": 60}, {"shared": True}], ids=str)
def test_the_lock_passes_on_after_the_acknowledgement_and_the_session_survives(group, options):
    owner, reasons = group.followers()[0], []
    with owner.lock("other") as other:
        owner.lock("l", **options).acquire().release()
        (hold := owner.lock("l", **options).acquire()).on_lost(reasons.append)
        revoke_first(group)
        assert group.leader().lock("l").acquire(timeout=0.5) and not hold.held()
        group.run(30)
        assert other.held() and reasons == ["revoked"]


@pytest.mark.parametrize("cause", ["partition", "renewals without updates"])
def test_a_holder_that_does_not_know_keeps_the_lock_until_its_lease_and_delay_have_passed(group, cause, monkeypatch):
    owner, leader = group.followers()[0], group.leader()
    hold = owner.lock("l", lock_delay=4).acquire()
    sequencer = hold.sequencer
    if cause == "partition":
        group.partition([owner])
    else:
        monkeypatch.setattr(LockRequests, "_on_revoked", lambda *ignored: None)
    revoke_first(group)
    assert not leader.check_sequencer(sequencer)
    assert leader.lock("l").acquire(timeout=12) is None and not hold.held()
    assert leader.lock("l").acquire(timeout=5)


def test_a_delegated_hold_expires_without_ending_the_session(group):
    owner = group.followers()[0]
    with owner.lock("other"):
        request_of(hold := owner.lock("l").acquire()).is_delegated = True
        revoke_first(group)
        assert group.leader().lock("l").acquire(timeout=19) is None and hold.lost.is_set()
        assert group.leader().lock("l").acquire(timeout=3)


def test_revoking_a_hold_whose_ttl_has_ended_only_at_its_holder_keeps_the_session(group):
    with group.leader().lock("other") as other:
        assert group.leader().lock("l", ttl=20).acquire().lost.wait(30)
        revoke_first(group)
        group.run(15)
        assert other.held()


def test_a_waiter_that_has_not_seen_its_grant_gets_the_lock_again(group):
    waiter, first = group.followers()[0], group.leader().lock("l").acquire()

    def grant_and_revoke():
        group.partition([waiter])
        first.release()
        revoke_first(group)
        group.heal()

    group.after(1, grant_and_revoke)
    hold = waiter.lock("l").acquire(timeout=5)
    group.run(30)
    assert hold.held()


def test_a_revoked_leader_campaigns_again(group):
    election, reasons = group.followers()[0].election("e"), []
    election.on_revoked(lambda leadership, reason: reasons.append(reason))
    election.volunteer()
    token = group.wait_until(election.leader).token
    group.run(1)
    revoke_first(group, "election:e")
    group.run(5)
    assert reasons == ["revoked"] and election.leader().token > token


def test_a_snapshot_keeps_a_revocation(group):
    machine, copy, owner = caller_of(group.leader()).loop.engine.machine, Machine(), group.followers()[0]
    owner.lock("l").acquire()
    group.partition([owner])
    revoke_first(group)
    copy.restore(machine.capture().chunks())
    assert len(copy.locks.ttls.undelivered) == 1 and copy.state_hash == machine.state_hash
