"""An outage does not repeat a run whose worker has survived."""

from contextlib import suppress

import pytest

import coord
from coord._client.stop_state import StopPhase
from coord._extensions.jobs.listing import find_job
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._features.stopping import procedure
from simulated.jobs.clients import ClientDeployment
from simulated.jobs.deployment import NOON
from simulated.jobs.outages import Outage
from support.slow import seed_parameters

SCRIPTED = {
    "a short outage": (Outage(seconds=15), "kept"),
    "a short outage, and the session expires": (Outage(seconds=15, lag=25), "resumed"),
    "finished": (Outage(), "resumed"),
    "finished long ago": (Outage(seconds=400), "resumed"),
    "failed": (Outage("fails"), "resumed"),
    "still running": (Outage("locks afterwards", run_seconds=150), "resumed"),
    "the next run is due": (Outage(run_seconds=160, lag=25, period=20, fenced=True), "resumed"),
    "too late": (Outage(lag=45), "lost"),
    "too late for a short period": (Outage(lag=45, period=20), "lost"),
    "takes hold": (Outage("takes hold"), "lost"),
    "sees another loss": (Outage("holds another lock", run_seconds=20), "lost"),
    "sees another loss after resuming": (Outage("holds another lock", run_seconds=150), "lost"),
    "gets LockLost": (Outage("waits for a lock"), "lost"),
    "time limit in the outage": (Outage("time limit", run_seconds=80), "lost"),
    "time limit after resuming": (Outage("time limit", run_seconds=150), "lost"),
    "killed": (Outage("killed"), "lost"),
    "cancelled": (Outage("cancelled", lag=15), "lost"),
    "session ended": (Outage("session ended", lag=15), "lost"),
}


@pytest.mark.parametrize("name", SCRIPTED)
def test_scripted(name):
    outage, result = SCRIPTED[name]
    assert outage.run() == result


@pytest.mark.parametrize("kind", ["sleeps", "fails"])
def test_the_log_says_that_a_return_counts_only_if_the_run_has_not_failed(kind, caplog):
    assert Outage(kind).run() == "resumed"
    assert ("A return counts as a success" in caplog.text) == (kind == "sleeps")
    assert "Retrying: " in caplog.text and "before retrying" not in caplog.text


@pytest.mark.parametrize("seed", seed_parameters(4, 100))
def test_random(seed):
    Outage.random(seed).run()


@pytest.fixture
def site():
    with ClientDeployment(NOON, members=1, workers=3) as site:
        yield site


def call(site, worker, seconds=0, **options):
    """Call a `once` job on a thread of the worker. Return a list that receives the outcome or the type of error."""
    results = []
    job = site[worker].once("job", key="unused", **options)(lambda: site.group.run(seconds))

    def work():
        try:
            results.append(job.run(key="order").outcome)
        except coord.CoordError as error:
            results.append(type(error))

    site.spawn(worker, work)
    site.group.run(1)
    return results


def outage(site, seconds):
    site.kill_member("a")
    site.group.run(seconds)
    site.take_over("a")


def attempt_states(site):
    return [attempt.state for attempt in find_job(CoordinatorStore(caller_of(site["a"])), "job").attempts]


@pytest.mark.parametrize("lock_per_key", [False, True])
def test_a_call_outlasts_two_outages_and_others_wait_for_it(site, lock_per_key):
    survivor = call(site, "b", 200, lock_per_key=lock_per_key)
    waiting = call(site, "c", on_busy="wait", lock_per_key=lock_per_key)
    outage(site, 120)
    site.pause("b")
    site.group.run(24)
    assert call(site, "a", lock_per_key=lock_per_key) == ["busy"]
    site.resume("b")
    site.group.run(10)
    assert attempt_states(site) == ["running"]
    outage(site, 120)
    site.group.run(10)
    assert (survivor, waiting, attempt_states(site)) == (["ran"], ["done"], ["done"])


def test_a_survivor_goes_before_a_waiting_call_that_has_seen_no_outage(site):
    survivor = call(site, "b", 5)
    waiting = call(site, "c", on_busy="wait")
    site.pause("b")
    site.group.run(15)
    site.resume("b")
    site.group.run(10)
    assert (survivor, waiting) == (["ran"], ["done"])


@pytest.mark.parametrize("seconds", [3, 30])
def test_the_log_asks_a_function_to_stop_only_if_it_is_still_running(site, seconds, caplog):
    @site["b"].schedule("job", 3600, immediately=True)
    def job(hold):
        assert not hold.stopping.is_set()
        site.group.run(seconds)

    site.group.run(2)
    outage(site, 60)
    assert ("must stop, because its lease has run out" in caplog.text) == (seconds == 30)


def test_a_stop_in_an_outage_does_not_advise_a_longer_wait(site, caplog):
    call(site, "b", 2)
    site.kill_member("a")
    procedure.advance([caller_of(site["b"])], StopPhase.FINISHING, 20)
    assert "the group has not confirmed the records" in caplog.text and "To wait longer" not in caplog.text


def test_a_call_that_gives_up_does_not_count_later(site):
    survivor = call(site, "b", 5)
    outage(site, 230)
    assert survivor == [coord.LockLost]
    site.group.run(40)
    assert call(site, "c") == ["ran"]


def test_a_success_whose_response_was_lost_counts(site):
    survivor = call(site, "b", 2)
    site.group.wait_until(lambda: site.group["a"].config["coord/once/job/order"]["state"] == "done")
    site.drop_frames("b")
    site.group.run(60)
    site.group.heal()
    site.group.run(30)
    assert survivor == ["ran"]


def test_a_session_that_ends_without_an_outage_loses_its_run(site):
    survivor = call(site, "b", 5)
    site.lose_session("b")
    site.group.run(30)
    assert survivor == [coord.LockLost]


def test_a_process_that_misses_its_beat_does_not_take_its_lock_back(site):
    call(site, "b", 500)
    site["b"].session.beat(1)
    site.group.run(25)
    assert call(site, "c") == ["ran"]


def test_a_trigger_waits_for_the_survivor(site):
    job = site.declare(3600, on="b", work=lambda run: site.group.run(5))
    results = []

    def trigger():
        with suppress(coord.CoordError):
            results.append(job.trigger().outcome)

    site.spawn("b", trigger)
    site.group.wait_until(lambda: site.runs)
    site.group.run(1)
    site.drop_frames("b")
    site.group.run(15)
    site.group.heal()
    site.group.run(20)
    assert results == ["ran"]
