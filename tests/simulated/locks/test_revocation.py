"""Revoking one hold, in virtual time."""

from contextlib import suppress

import pytest

import coord
from coord._client.lock_requests import LockRequests
from coord._consensus.machine.state_machine import Machine
from coord._features.calls.caller import caller_of
from coord._features.calls.revocation import revoke
from coord._features.locks.hold_state import request_of
from coord.testing import Group

pytestmark = pytest.mark.quick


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


@pytest.mark.parametrize("options", [{}, {"cached": True}, {"ttl": 60}, {"shared": True}], ids=str)
def test_the_next_holder_waits_for_the_longest_check(group, options):
    owner = group.followers()[0]
    with owner.lock("other"):
        owner.lock("l", **options).acquire().release()
        hold = owner.lock("l", **options).acquire()
        hold.check(min_remaining=5)
        hold.check(min_remaining=1)
        with pytest.raises(coord.LockLost):
            hold.check(min_remaining=50)
        revoke_first(group)
        assert hold.lost.wait(0.1)
        assert group.leader().lock("l").acquire(timeout=4.9) is None
        assert group.leader().lock("l").acquire(timeout=1)


def test_the_next_holder_waits_for_the_result_of_remaining_and_the_session_survives(group):
    owner = group.followers()[0]
    with owner.lock("other") as other:
        seconds = owner.lock("l").acquire().remaining()
        revoke_first(group)
        assert group.leader().lock("l").acquire(timeout=seconds - 0.1) is None
        other.check(min_remaining=5)
        assert group.leader().lock("l").acquire(timeout=1)


def test_leaving_the_block_ends_the_wait_for_a_check(group):
    with suppress(coord.LockLost), group.followers()[0].lock("l") as hold:
        hold.check(min_remaining=5)
        revoke_first(group)
        assert group.leader().lock("l").acquire(timeout=1) is None
    assert group.leader().lock("l").acquire(timeout=1)


def test_a_time_limit_waits_for_a_check(group):
    grants = []

    @group.followers()[0].once("job", key="k", time_limit=1)
    def job(hold):
        hold.check(min_remaining=5)
        grants.extend(bool(group.leader().lock("once:job").acquire(timeout=seconds)) for seconds in (4.9, 1))

    with pytest.raises(coord.LockLost, match="time_limit"):
        job()
    assert grants == [False, True]


def test_revoking_a_run_that_is_past_its_time_limit_keeps_the_session_valid(group):
    owner, leases = group.followers()[0], []

    @owner.once("job", key="k", time_limit=1)
    def job(hold):
        hold.check(min_remaining=7)
        group.run(1.5)
        revoke_first(group, "once:job")
        group.run(5)
        leases.append(owner.session.remaining())

    with pytest.raises(coord.LockLost):
        job()
    assert leases[0] > 6


def test_the_next_term_waits_for_a_check_of_the_revoked_leader(group):
    election, terms = group.followers()[0].election("e"), []
    election.on_elected(lambda leadership: (yield terms.append(leadership)))
    election.volunteer()
    group.wait_until(lambda: terms)[0].check(min_remaining=5)
    revoke_first(group, "election:e")
    group.run(4.9)
    assert len(terms) == 1 and not terms[0].held()
    group.run(3)
    assert terms[1].held()


def test_ending_a_session_and_recalling_a_lock_wait_for_a_check(group):
    lock = group.followers()[0].lock("l", cached=True, lock_delay=0)
    lock.acquire().release()
    seconds = (hold := lock.acquire()).remaining()
    group.leader().cluster.end_session(request_of(hold).session)
    assert group.leader().lock("l").acquire(timeout=seconds) is None
    assert group.leader().lock("l").acquire(timeout=5)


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
