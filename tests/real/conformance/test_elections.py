"""Elections: `lead`, `run`, `volunteer`, leaderships, and observing the leader. Hooks are in `test_hooks`."""

import threading
from contextlib import suppress
from queue import SimpleQueue

import pytest

import coord
from real.conformance.holds import catch_up, election_lock, in_thread
from support.waiting import MAX_WAIT, until

COVERS = (coord.Election, coord.Leadership, coord.Observation)


@pytest.fixture
def name(prefix):
    return f"{prefix}job"


def volunteer_behind(coordinator, name, **options):
    """Return a candidate, once it waits in the queue of the election."""
    waiting, election = len(election_lock(coordinator, name).queue), coordinator.election(name, **options)
    election.volunteer()
    until(lambda: len(election_lock(coordinator, name).queue) > waiting, "the candidate to be queued")
    return election


# -- lead and run


@pytest.mark.smoke
def test_lead_enters_when_elected_and_resigns_at_the_end(here, other, fork, name):
    election = here.election(name, value={"port": 80}, priority=2)
    fork()
    assert (election.name, election.priority, election.is_leader, election.leader()) == (name, 2, False, None)
    with election.lead() as leadership:
        assert election.is_leader and "leads" in repr(election)
        assert (leadership.name, leadership.value, leadership.shared, leadership.slot) == (name, {"port": 80}, False, 0)
        assert leadership.held() and 0 < leadership.remaining() <= here.options.lease
        assert not leadership.stopping.is_set() and not leadership.lost.is_set()
        assert other.check_sequencer(leadership.sequencer)
        for leader in (election.leader(), other.election(name).leader()):
            assert (leader.name, leader.token, leader.value) == (here.name, leadership.token, {"port": 80})
            assert 0 <= leader.since < MAX_WAIT
        with pytest.raises(TypeError, match="cannot be shared"):
            leadership.downgrade()
        assert not here.lock(name).locked(), "locks and elections have separate names"
    assert not election.is_leader and not leadership.held()
    assert leadership.stopping.is_set() and leadership.lost.is_set()
    assert election.leader() is None
    with pytest.raises(coord.LeadershipLost):
        leadership.check()


def test_lead_times_out_and_leaves_the_queue(here, other, name):
    election = here.election(name)
    with other.election(name).lead():
        for timeout in (0, 0.02):
            with pytest.raises(coord.LockTimeout, match="not won"), election.lead(timeout=timeout):
                pytest.fail("two leaders")
        until(lambda: not election_lock(here, name).queue, "the candidate to withdraw")
    with election.lead(timeout=MAX_WAIT):
        assert election.is_leader
    with election.lead(timeout=0):
        assert election.is_leader


def test_lead_reports_the_loss_unless_its_block_raises(here, name, lose_session):
    election, reasons = here.election(name, lock_delay=0), SimpleQueue()
    with pytest.raises(coord.LeadershipLost, match="expired"), election.lead() as leadership:  # noqa: PT012
        leadership.on_lost(reasons.put)
        lose_session(here)
        assert leadership.lost.wait(MAX_WAIT) and leadership.stopping.wait(MAX_WAIT)
        assert not election.is_leader
    assert reasons.get(timeout=MAX_WAIT) == "expired"
    with pytest.raises(KeyError), election.lead():  # noqa: PT012
        lose_session(here)
        raise KeyError("from the block")


def test_a_candidate_serves_one_caller(here, name):
    election = here.election(name)
    with election.lead():
        with pytest.raises(coord.AlreadyHeld):
            election.run(lambda leadership: None)
        with pytest.raises(coord.AlreadyHeld), election.lead():
            pytest.fail("entered twice")
        assert election.is_leader


def test_run_returns_the_result_or_raises_the_error(here, other, name):
    election = here.election(name)
    assert election.run(lambda leadership, x, y=0: (leadership.held(), x, y), 1, y=2) == (True, 1, 2)
    assert election.leader() is None
    with pytest.raises(ZeroDivisionError):
        election.run(lambda leadership: 1 / 0)
    assert election.leader() is None
    assert other.election(name).run(lambda leadership: "next") == "next"


def test_run_campaigns_again_after_a_loss(here, name, lose_session):
    tokens = []

    def work(leadership):
        tokens.append(leadership.token)
        if len(tokens) == 1:
            leadership.check(min_remaining=1000.0)
        if len(tokens) == 2:
            lose_session(here)
            assert leadership.stopping.wait(MAX_WAIT)
        return len(tokens)

    assert here.election(name, lock_delay=0).run(work) == 3
    assert tokens == sorted(set(tokens))


@pytest.mark.parametrize("method", ["resign", "close"])
def test_resigning_ends_run_and_stops_its_function_before_the_release(here, name, method, entry):
    election, started, held = here.election(name), threading.Event(), []

    def work(leadership):
        started.set()
        assert leadership.stopping.wait(MAX_WAIT)
        held.append(leadership.held())
        return "stopped"

    running = in_thread(election.run, work)
    assert started.wait(MAX_WAIT)
    assert getattr(election, method)()
    assert running.result(MAX_WAIT) in (("stopped", None) if entry.is_aio else ("stopped",))  # a task is cancelled
    assert held == [True]
    assert here.election(name).leader() is None


def test_close_ends_a_run_that_waits(here, other, name):
    election = here.election(name)
    with other.election(name).lead():
        running = in_thread(election.run, lambda leadership: "elected")
        until(lambda: election_lock(here, name).queue, "the candidate to be queued")
        assert election.close()
        assert running.result(MAX_WAIT) is None


# -- volunteer, resign and close


def test_a_volunteer_leads_until_it_resigns(here, other, name):
    election = here.election(name)
    election.volunteer()
    election.volunteer()
    until(lambda: election.is_leader)
    successor = volunteer_behind(other, name)
    assert not successor.is_leader
    assert election.resign() and not election.is_leader
    until(lambda: successor.is_leader)
    assert election_lock(here, name).queue == [], "the candidate campaigned again after it resigned"
    election.volunteer()
    assert successor.close()
    until(lambda: election.is_leader)
    assert election.close()


def test_a_higher_priority_is_elected_first_but_deposes_no_leader(here, other, name):
    with other.election(name).lead() as leadership:
        usual, urgent = volunteer_behind(here, name), volunteer_behind(here, name, priority=5)
        assert leadership.held() and not urgent.is_leader
    until(lambda: urgent.is_leader)
    assert not usual.is_leader
    assert usual.close() and urgent.close()


def test_resign_hands_over_to_the_named_candidate(here, other, connect, name):
    election, chosen = here.election(name), connect("chosen")
    election.volunteer()
    until(lambda: election.is_leader)
    first, second = volunteer_behind(other, name), volunteer_behind(chosen, name)
    for bad in ("\ud800", "x" * 256, ""):
        with pytest.raises(coord.ConfigurationError, match="member name"):
            election.resign(to=bad)
    assert election.is_leader
    assert election.resign(to=chosen.name)
    until(lambda: first.is_leader or second.is_leader)
    assert second.is_leader


def test_a_closed_candidate_stays_closed(here, name):
    election = here.election(name)
    assert election.close() and election.close()
    assert "closed" in repr(election)
    for call in (election.volunteer, lambda: election.run(lambda leadership: None), election.lead().__enter__):
        with pytest.raises(coord.ClosedError):
            call()


def test_invalid_arguments(here, name):
    bad_options = {"priority": 1001, "stop_timeout": -1, "on_stuck": "ignore", "lock_delay": 61, "value": "x" * 5000}
    for option, value in bad_options.items():
        with pytest.raises(coord.ConfigurationError, match=option):
            here.election(name, **{option: value})
    for bad in ("", "x" * 247):
        with pytest.raises(coord.ConfigurationError, match="election name"):
            here.election(bad)
    with pytest.raises(ValueError, match="timeout="), here.election(name).lead(timeout=-2):
        pytest.fail("entered")


# -- the leadership


def test_a_leader_may_publish_another_value(here, other, name):
    election = here.election(name, value="first")
    with election.lead() as leadership:
        leadership.update_value({"bytes": b"\0"})
        assert leadership.value == election.leader().value == {"bytes": b"\0"}
        assert catch_up(other).election(name).leader().value == {"bytes": b"\0"}
        with pytest.raises(coord.QuotaExceeded):
            leadership.update_value("x" * 5000)
    with pytest.raises(coord.LeadershipLost):
        leadership.update_value("late")
    with election.lead():
        assert election.leader().value == "first", "an update lasts for one term"


def test_a_transaction_can_require_the_leadership(here, name):
    with here.election(name).lead() as leadership, here.config.transaction() as transaction:
        transaction.require(leadership)
        transaction.put("k", 1)
    assert here.config["k"] == 1
    with pytest.raises(coord.LeadershipLost), here.config.transaction() as transaction:
        transaction.require(leadership)


@pytest.mark.not_on("aio")
def test_releasing_a_leadership_resigns_once(here, name):
    election = here.election(name)
    with election.lead() as leadership:
        leadership.release()
        assert not election.is_leader
        with pytest.raises(coord.NotHeld, match="already ending"):
            leadership.release()


def test_a_leadership_ends_with_its_ttl(here, name):
    with pytest.raises(coord.LeadershipLost, match="ttl"), here.election(name, ttl=1000).lead() as leadership:  # noqa: PT012
        with suppress(coord.LeadershipLost, coord.OutcomeUnknown):  # the response may take longer than this ttl
            leadership.renew(0.1)
        assert leadership.lost.wait(MAX_WAIT)


# -- observing


def test_an_observation_iterates_over_the_leaders(here, other, fork, name):
    with here.election(name).observe() as observation:
        assert next(iter(observation)) is None
        with other.election(name, value=1).lead() as leadership:
            leader = next(observation)
            assert (leader.name, leader.token, leader.value) == (other.name, leadership.token, 1)
            leadership.update_value(2)
            assert next(observation).value == 2
        assert next(observation) is None
        fork()
        assert not observation.closed
        with other.election(name, value=3).lead():
            assert next(observation).value == 3
    assert observation.closed
    assert list(observation) == []


def test_close_ends_a_waiting_iteration(here, name):
    observation = here.election(name).observe()
    assert next(observation) is None
    reader = in_thread(list, observation)
    observation.close()
    observation.close()
    assert reader.result(MAX_WAIT) == []


def test_an_observation_calls_back_even_after_the_callback_has_raised(here, other, fork, name):
    seen = SimpleQueue()

    def report(leader):
        seen.put(leader and leader.name)
        raise SystemExit

    observation = here.election(name).observe(report)
    assert seen.get(timeout=MAX_WAIT) is None
    with pytest.raises(TypeError, match="has a callback"):
        next(observation)
    fork()
    with catch_up(other).election(name).lead():
        assert catch_up(here).election(name).leader().name == other.name
        assert seen.get(timeout=MAX_WAIT) == other.name
    assert seen.get(timeout=MAX_WAIT) is None
    observation.close()


# -- start, stop and fork


def test_handles_work_from_the_start_to_the_stop(create, entry):
    made = create()
    lock, election, unused = made.lock("lock"), made.election("job"), made.election("unused")
    election.volunteer()
    assert not election.is_leader
    if not entry.is_open:  # where the first use starts the coordinator
        calls = [lock.acquire, lock.release, lock.locked, lock.describe, lock.__enter__, election.leader]
        calls += [made.locked("lock")(lambda: None), lambda: election.run(lambda leadership: None)]
        for call in (*calls, lambda: made.check_sequencer(f"v1:{'0' * 32}:x:1:1:1:lock")):
            with pytest.raises(coord.ClosedError, match="not started"):
                call()
    with made:
        until(lambda: election.is_leader, "the election, without another call")
        assert not unused.is_leader
        with lock as hold:
            assert hold.held()
        observation = unused.observe()
        assert next(observation) is None
    assert not election.is_leader
    for call in (unused.volunteer, unused.leader, unused.observe, lambda: next(observation)):
        with pytest.raises(coord.ClosedError):
            call()


@pytest.mark.only_on("fork")
def test_a_forked_child_does_not_inherit_the_leadership(here, fork, name):
    election, leaderships = here.election(name), SimpleQueue()
    election.on_elected(lambda leadership: (yield leaderships.put(leadership)))
    election.volunteer()
    inherited = leaderships.get(timeout=MAX_WAIT)
    sequencer = inherited.sequencer
    fork()
    assert not election.is_leader and not inherited.held()
    with pytest.raises(coord.ForkedError):
        inherited.release()
    until(lambda: election_lock(here, name).queue, "the child to campaign too")
    assert election.close()
    assert here.check_sequencer(sequencer), "the parent still leads"
