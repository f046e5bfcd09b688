"""The hooks of an election, and the rule that a leader's work stops before its lock is released."""

import asyncio
import logging
import threading
from contextlib import suppress
from queue import SimpleQueue

import pytest

import coord
from coord._client.lease import JEOPARDY
from coord._features.calls.caller import caller_of
from coord._features.elections.candidate import ELECTIONS
from coord._features.locks.hold_state import request_of
from coord._logs import logs
from real.conformance.holds import election_lock, in_thread, sync
from support.node_group import await_renewal
from support.waiting import MAX_WAIT, until

COVERS = (coord.Election, coord.Leadership)


@pytest.fixture
def name(prefix):
    return f"{prefix}job"


class Terms:
    """Records the calls of `on_elected` and `on_revoked`. The former continues with `work`."""

    def __init__(self, election):
        self.calls = []
        self.work = lambda leadership: None

        @election.on_elected
        def elected(leadership):
            self.calls.append(("elected", leadership, True))
            self.work(leadership)

        election.on_revoked(
            lambda leadership, reason: self.calls.append((reason, leadership, leadership.stopping.is_set()))
        )

    def reasons(self, count):
        """Wait for the end of `count` terms, check that the calls come in pairs, and return why the terms ended."""
        until(lambda: len(self.calls) >= 2 * count, "the end of the term")
        elected, revoked = self.calls[::2], self.calls[1::2]
        assert [call[0] for call in elected] == ["elected"] * count
        assert [call[1:] for call in revoked] == [call[1:] for call in elected]
        tokens = [request_of(call[1]).token for call in elected]
        assert tokens == sorted(set(tokens))
        return [call[0] for call in revoked]


class Stubborn:
    """A hook that ignores `stopping`, and works until `may_end` is set."""

    def __init__(self, election, terms=None):
        self.may_end, self.ended, started = threading.Event(), threading.Event(), SimpleQueue()

        def work(leadership):
            started.put(leadership)
            assert self.may_end.wait(MAX_WAIT)
            self.ended.set()

        (terms or Terms(election)).work = work
        election.volunteer()
        self.leadership = started.get(timeout=MAX_WAIT)


def test_hooks_are_called_in_order_once_for_each_term(here, fork, name):
    election, calls = here.election(name), SimpleQueue()

    def first(leadership):
        calls.put(("first", leadership.held(), election.is_leader))

    def revoked(leadership, reason):
        calls.put((reason, leadership.held()))

    assert election.on_elected(first) is first
    assert election.on_revoked(revoked) is revoked
    with pytest.raises(coord.ConfigurationError, match="second on_elected function"):
        election.on_elected(lambda leadership: (yield calls.put("second")))
    fork()
    for end, reason in ((election.resign, "resigned"), (election.close, "closed")):
        election.volunteer()
        assert calls.get(timeout=MAX_WAIT) == ("first", True, True)
        assert end()
        assert calls.get_nowait() == (reason, True), "the lock is released after the hooks"
    assert calls.empty() and election.failures == 0


def test_a_candidate_campaigns_again_after_each_loss(here, name, lose_session, size):
    election, losses = here.election(name, lock_delay=0), size(20)
    terms = Terms(election)
    election.volunteer()
    for number in range(losses):
        until(lambda number=number: len(terms.calls) > 2 * number, "the next term")
        lose_session(here)
    until(lambda: len(terms.calls) > 2 * losses, "the last term")
    assert election.close()
    assert terms.reasons(losses + 1) == [*["expired"] * losses, "closed"]


class Cancelled(BaseException):
    """Not an `Exception`, like `asyncio.CancelledError`."""


@pytest.mark.parametrize("error", [KeyError, Cancelled])
def test_a_hook_that_raises_ends_the_term(here, other, name, error):
    election = here.election(name)
    terms = Terms(election)

    def fail(leadership):
        raise error

    terms.work = fail
    election.volunteer()
    assert terms.reasons(1) == ["failed"]
    with other.election(name).lead(timeout=MAX_WAIT):
        assert (election.is_leader, election.failures) == (False, 1)
    assert election.close()


def test_jeopardy_is_reported_while_another_hook_works(here, name):
    election, warned = here.election(name), SimpleQueue()
    election.on_jeopardy(lambda leadership: warned.put(leadership))
    work = Stubborn(election)
    # Report the state directly, because reaching it takes most of `session_ttl`. tests/simulated covers the timing.
    loop = caller_of(sync(here)).running_loop()
    loop.post(lambda: [watcher(loop.engine.lease, JEOPARDY) for watcher in list(loop.engine.own.watchers)])
    assert warned.get(timeout=MAX_WAIT) is work.leadership
    work.may_end.set()
    assert election.close()


# -- stop first, then release


def test_resign_keeps_the_lock_until_the_work_has_stopped(here, other, name):
    election, successor = here.election(name, stop_timeout=0.02), other.election(name)
    terms = Terms(election)
    work = Stubborn(election, terms)
    successor.volunteer()
    assert election.resign() is False
    assert not election.is_leader and work.leadership.stopping.is_set()
    loop, renewal = caller_of(sync(here)).running_loop(), in_thread(await_renewal, work.leadership)
    until(lambda: loop.post(loop.engine.own.renew_now) or renewal.done(), "a renewal")
    renewal.result()
    assert other.check_sequencer(work.leadership.sequencer)
    assert not successor.is_leader and not work.leadership.lost.is_set()
    work.may_end.set()
    until(lambda: successor.is_leader, "the successor")
    assert terms.reasons(1) == ["resigned"]
    assert work.leadership.lost.is_set()


@pytest.mark.parametrize(("method", "reason"), [("resign", "resigned"), ("close", "closed")])
def test_a_hook_may_resign_and_does_not_wait_for_itself(here, other, name, method, reason):
    election, results = here.election(name, stop_timeout=10 * MAX_WAIT), []
    terms = Terms(election)

    def end(leadership):
        try:
            results.append(getattr(election, method)())
        except asyncio.CancelledError:  # an async hook is stopped by cancellation
            results.append(False)

    terms.work = end
    election.volunteer()
    assert terms.reasons(1) == [reason]
    assert results == [False]
    with other.election(name).lead(timeout=MAX_WAIT):
        assert not election.is_leader


def test_work_that_outlives_its_leadership_is_reported(here, other, name, lose_session, caplog, entry):
    stuck = SimpleQueue()
    election = here.election(name, stop_timeout=0.02, on_stuck=stuck.put, lock_delay=0)
    terms = Terms(election)
    work = Stubborn(election, terms)
    lose_session(here)
    assert stuck.get(timeout=MAX_WAIT) is work.leadership
    assert work.leadership.lost.is_set()
    logs.flush(MAX_WAIT)
    errors = [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]
    (report,) = [error for error in errors if name in error]
    if not entry.is_aio:  # on aio, this test's hook runs outside the task that awaits it
        assert "assert self.may_end.wait(MAX_WAIT)" in report, "the report shows where the work is"
    with other.election(name).lead(timeout=MAX_WAIT):
        assert not election.is_leader
        assert election_lock(here, name).queue == [], "the candidate campaigned during its old work"
        work.may_end.set()
        assert terms.reasons(1) == ["expired"]
    until(lambda: election.is_leader, "another term")
    election.close()
    assert stuck.empty()


def test_work_that_outlives_its_coordinator_is_reported(here, name, expire):
    stuck = SimpleQueue()
    election = here.election(name, stop_timeout=0.02, on_stuck=stuck.put)
    terms = Terms(election)
    work = Stubborn(election, terms)
    session = here.session.id
    caller_of(sync(here)).running_loop().stop(0.0, end_session=False)
    assert stuck.get(timeout=MAX_WAIT) is work.leadership
    work.may_end.set()
    assert terms.reasons(1) == ["stopped"]
    expire(session)


@pytest.mark.not_on("single")
def test_stop_ends_the_work_before_the_successor_begins(here, other, name):
    election, successor, events = here.election(name), other.election(name), SimpleQueue()

    @election.on_elected
    def work(leadership):
        events.put("began")
        assert leadership.stopping.wait(MAX_WAIT)
        events.put("stopped" if leadership.held() else "too late")

    election.on_revoked(lambda leadership, reason: events.put(reason))
    successor.on_elected(lambda leadership: (yield events.put("successor")))
    election.volunteer()
    assert events.get(timeout=MAX_WAIT) == "began"
    successor.volunteer()
    here.stop(MAX_WAIT)
    assert not election.is_leader
    assert [events.get(timeout=MAX_WAIT) for _ in range(3)] == ["stopped", "closed", "successor"]


@pytest.mark.not_on("single")
def test_stop_keeps_the_lock_if_the_work_continues(here, connect, name, expire):
    election = here.election(name, lock_delay=0)
    work, session = Stubborn(election), here.session.id
    here.stop(timeout=0.1)
    other = connect("other")
    successor = other.election(name)
    successor.volunteer()
    until(lambda: election_lock(other, name).queue or successor.is_leader, "an answer to the successor")
    assert [holder.session for holder in election_lock(other, name).holders] == [session]
    assert not successor.is_leader and not work.ended.is_set()
    expire(session)
    until(lambda: successor.is_leader, "the successor")
    work.may_end.set()
    assert work.ended.wait(MAX_WAIT)


def test_a_hook_may_stop_its_coordinator(here, name, expire):
    election, stopped, session = here.election(name), threading.Event(), here.session.id
    terms = Terms(election)

    def stop(leadership):
        with suppress(asyncio.CancelledError):
            here.stop(10 * MAX_WAIT)
        stopped.set()

    terms.work = stop
    election.volunteer()
    assert stopped.wait(MAX_WAIT), "stop() waits for the hook that called it"
    assert terms.reasons(1) == ["closed"]
    expire(session)


def test_hooks_have_a_thread_only_while_they_need_one(here, other, name):
    def threads():
        return [thread.name for thread in threading.enumerate() if f"election {name}" in thread.name]

    with sync(here).election(name).lead():
        assert threads() == []
    election, successor = here.election(name), other.election(name)
    terms, _ = Terms(election), Terms(successor)
    election.volunteer()
    until(lambda: terms.calls, "the first term")
    successor.volunteer()
    until(lambda: election_lock(here, name).queue, "the successor to be queued")
    assert len(threads()) == (1 if here is sync(here) else 0), threads()  # async functions share one thread
    election.close()
    until(lambda: successor.is_leader, "the successor")
    successor.close()
    until(lambda: threads() == [], "the threads to end")
    assert ELECTIONS.get(caller_of(sync(here)))[name] == []
