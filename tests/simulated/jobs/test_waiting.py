"""Which worker starts a run, when the others step in, and that nothing polls meanwhile."""

import random
from collections import Counter
from contextlib import suppress
from functools import partial
from itertools import pairwise

import pytest

import coord
from coord._client.stop_state import StopPhase
from coord._extensions.jobs import presence
from coord._extensions.jobs.definition import DECLARED
from coord._extensions.jobs.store import CoordinatorStore
from coord._extensions.jobs.timer import TIMER
from coord._features.calls.caller import caller_of
from coord._features.calls.local_view import LocalView
from coord._features.calls.remote_view import RemoteView
from coord._features.config.config_map import ConfigMap
from coord._features.locks.lock import Lock
from coord._features.stopping import procedure
from simulated.jobs.clients import DEPLOYMENTS
from simulated.jobs.deployment import HOUR, MINUTE, NOON
from simulated.jobs.preference import Scenario
from simulated.jobs.shortcuts import fail, seconds
from support.slow import slow, slow_after

#: The latest start of a run that nothing delays, in seconds.
PROMPT = 0.15
#: The classes through which a member and a client read the state.
VIEWS = (LocalView, RemoteView)


@pytest.fixture
def requests(monkeypatch):
    """The (worker, kind) of each read, transaction and lock request so far."""
    seen = []

    def spy(kind, owner, method, caller_in):
        original = getattr(owner, method)

        def counted(self, *arguments, **keywords):
            seen.append((caller_in(self).name, kind))
            return original(self, *arguments, **keywords)

        monkeypatch.setattr(owner, method, counted)

    spy("read", ConfigMap, "entry", lambda config: config._caller)
    for kind in VIEWS:
        spy("read", kind, "peek", lambda view: view._caller)
        spy("read", kind, "lock", lambda view: view._caller)
    spy("write", CoordinatorStore, "commit", lambda store: store._caller)
    spy("lock", Lock, "acquire", lambda lock: lock._caller)
    return seen


def lateness(run):
    return run.began - run.due


def lead_elsewhere(site, worker):
    """Move the Raft leadership away, so that a fault of `worker` needs no election."""
    if site.group.leader().name == worker:
        site.group.leader().cluster.transfer_leadership()


# -- the preferred worker


def test_the_preferred_worker_starts_at_the_due_time_and_backups_read_one_key(deploy, requests):
    with deploy(NOON + 1, members=5) as site:
        site.declare(20)
        first, *backups = site.order()
        requests.clear()
        site.run_until(NOON + 39)
        assert [(run.worker, lateness(run) < PROMPT) for run in site.runs] == [(first, True)]
        assert Counter(requests) == {
            (first, "read"): 5,
            (first, "lock"): 1,
            (first, "write"): 2,
            **{(backup, "read"): 1 for backup in backups},  # after 1, 3, 9 and 10 s
        }


def test_backups_do_not_compete_with_the_preferred_worker_if_grace_is_short(site, requests):
    site.declare(5, grace=0.2)
    first, *backups = site.order()
    requests.clear()
    site.run_until(NOON + 6)
    assert [run.worker for run in site.runs] == [first]
    assert Counter(one for one in requests if one[0] != first) == {(backup, "read"): 1 for backup in backups}


def block_event_loop(site, worker):
    DECLARED.get(caller_of(site[worker]))["job"].is_responsive = lambda *_: False


#: What happens to the preferred worker just before the due time, and by how many seconds that delays the run.
FAULTS = {
    "frozen": (lambda site, worker: site.pause(worker), 1),
    "killed": (lambda site, worker: site.kill(worker), 1),
    "blocked event loop": (block_event_loop, 1),
    "finishing": (lambda site, worker: procedure.advance([caller_of(site[worker])], StopPhase.FINISHING, 0), 0),
    "stopped": (lambda site, worker: site[worker].stop(), 0),
    "unscheduled": (lambda site, worker: site[worker].unschedule("job"), 0),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_of_the_preferred_worker_delays_a_run_by_at_most_a_second(site, requests, fault):
    act, delay = FAULTS[fault]
    site.declare(20)
    first, second, _ = site.order()
    lead_elsewhere(site, first)
    site.run_until(NOON + 19.5)
    act(site, first)
    site.run_until(NOON + 59)
    assert [(run.due - NOON, run.worker) for run in site.runs] == [(20, second), (40, second)]
    assert delay <= lateness(site.runs[0]) < delay + PROMPT
    assert lateness(site.runs[1]) < PROMPT, "the roster no longer has that worker"
    assert {worker for worker, kind in requests if kind == "lock"} == {second}


def test_a_worker_is_preferred_again_once_its_event_loop_responds(site):
    site.declare(10)
    first, second, _ = site.order()
    block_event_loop(site, first)
    site.run_until(NOON + 25)
    del DECLARED.get(caller_of(site[first]))["job"].is_responsive
    site.run_until(NOON + 35)
    assert [run.worker for run in site.runs] == [second, second, first]


def test_the_last_of_many_workers_takes_over_if_no_other_can_run(deploy):
    with deploy(NOON + 1, members=5) as site:
        site.declare(3)
        *others, last = site.order()
        for worker in others:
            DECLARED.get(caller_of(site[worker]))["job"].can_run = lambda: False
        site.run_until(NOON + 22)
        assert seconds(site)[-3:] == [15, 18, 21] and {run.worker for run in site.runs} == {last}


def test_a_worker_whose_session_expired_returns_to_the_roster(site):
    site.declare(30)
    first = site.order()[0]
    site.pause(first)
    site.run_until(NOON + 22)
    assert len(site.keys("coord/serving/")) == 2
    site.resume(first)
    site.run_until(NOON + 31)
    assert [run.worker for run in site.runs] == [first] and len(site.keys("coord/serving/")) == 3


def test_each_retry_prefers_the_next_worker(site):
    site.declare(MINUTE, retry=5, work=fail)
    order = site.order()
    site.run_until(NOON + 89)
    assert [run.worker for run in site.runs] == 2 * order
    assert all(5 <= later.began - earlier.began < 5.5 for earlier, later in pairwise(site.runs))
    site.run_until(NOON + 121)
    assert [run.worker for run in site.runs] == (5 * order)[: len(site.runs)], (
        "the rotation must continue at a new due time"
    )
    assert lateness(site.runs[-1]) < PROMPT


def test_a_worker_that_failed_is_preferred_again_only_after_a_success(site):
    site.declare(10, on="ab", work=lambda run: len(site.runs) in (1, 3) and fail(run))
    first, second = site.order()
    site.run_until(NOON + 55)
    assert [run.worker for run in site.runs] == [first, second, second, first, first]
    assert max(map(lateness, site.runs)) < PROMPT
    assert sorted(len(value) for _, value in site.group.leader().config.items("coord/serving/")) == [1, 2]


@pytest.mark.parametrize("seed", [0, 2, 3, 7, 8, *slow(*range(9, 60))])
def test_the_preference_costs_no_run(deploy, seed):
    Scenario(seed, deploy).run()


@pytest.mark.parametrize("seed", [166497688, pytest.param(166497733, marks=pytest.mark.slow)])
def test_a_failed_worker_does_not_retry_before_another_failure_is_announced(deploy, seed):
    Scenario(seed, deploy).run()


def test_a_broken_worker_does_not_win_the_last_retry_of_a_grace_period():
    Scenario(553851896, DEPLOYMENTS["members"]).run()


@pytest.mark.parametrize("retry", [0, 3])
def test_the_last_failed_worker_stays_last_behind_a_frozen_worker(deploy, retry):
    scenario = Scenario(30, deploy)
    scenario.retry = retry
    scenario.run()


def test_a_worker_that_finds_an_attempt_before_its_announcement_does_not_overtake(deploy):
    def work(run):
        if run.worker == slow_worker and run.due > NOON + 20:
            # The last worker checks after 6 s, between the end of this attempt and the announcement of its failure.
            timer = TIMER.get(caller_of(site[run.worker]))
            end = timer._on_end
            timer._on_end = lambda *arguments: timer._loop.later(0.6, partial(end, *arguments))
            site.run_until(run.due + 5.7)
            fail(run)
        if run.worker != frozen and run.due == NOON + 20:
            fail(run)

    with deploy(NOON + 1, members=5) as site:
        site.declare(20, on="abcd", grace=8, retry=0, work=work)
        slow_worker, second, last, frozen = site.order()
        site.run_until(NOON + 35)
        assert [run.worker for run in site.runs] == [slow_worker, second, last, frozen]
        TIMER.get(caller_of(site[frozen]))._tick = lambda: None
        site.run_until(NOON + 50)
        assert [run.worker for run in site.runs[4:]] == [slow_worker, second]


def test_a_retry_without_a_delay_prefers_another_worker_and_is_not_a_busy_loop(site):
    site.declare(MINUTE, retry=0, work=fail)
    site.run_until(NOON + 80)
    assert site.runs[0].worker != site.runs[1].worker and 10 <= len(site.runs) <= 40


def test_the_worker_that_failed_retries_if_no_other_does(site):
    site.declare(MINUTE, on="ab", retry=3, work=fail)
    first, second = site.order()
    lead_elsewhere(site, second)
    site.run_until(NOON + 62)
    site.pause(second)
    site.run_until(NOON + 66)
    assert [run.worker for run in site.runs] == [first, first]


# -- waiting


def lose_connection(site, worker):
    site.isolate(worker)
    site.group.run(4)
    site.group.heal()


def expire_session(site, worker):
    site.pause(worker)
    site.group.run(20)
    site.resume(worker)


DISTURBANCES = {
    "undisturbed": lambda site, worker: None,
    "lost connection": lose_connection,
    "leader change": lambda site, worker: site.group.leader().cluster.transfer_leadership(),
    "expired session": expire_session,
}


def assert_quiet(site, requests, disturbance, worker):
    """Wait until every backup has checked, and then for a minute in which no request may be sent."""
    site.group.run(10)
    requests.clear()
    DISTURBANCES[disturbance](site, worker)
    site.group.run(MINUTE)
    assert requests == []


@pytest.mark.parametrize("disturbance", DISTURBANCES)
@pytest.mark.parametrize("when", [10, HOUR])
def test_a_paused_job_sends_nothing_and_a_resume_starts_it(site, requests, disturbance, when):
    job = site.declare(when)
    job.pause()
    first = site.order()[0]
    site.skip_to(NOON + when)
    assert_quiet(site, requests, disturbance, first)
    site.run_until(site.now // 10 * 10 + 15)
    resumed = site.now
    job.resume()
    site.group.run(4)
    assert [(run.worker, run.began - resumed < PROMPT) for run in site.runs] == [(first, True)]
    assert {worker for worker, kind in requests if kind == "lock"} == {first}


def test_a_timed_pause_ends_without_polling(site, requests):
    site.declare(HOUR).pause(HOUR + 100)
    site.skip_to(NOON + HOUR)
    assert_quiet(site, requests, "undisturbed", "")
    site.group.run(MINUTE)
    assert [101 <= lateness(run) < 101.5 for run in site.runs] == [True]


@pytest.mark.parametrize("disturbance", DISTURBANCES)
def test_a_retry_delay_sends_nothing_and_its_end_starts_the_retry(site, requests, disturbance):
    site.declare(HOUR, retry=100, work=lambda run: len(site.runs) > 1 or fail(run))
    second = site.order()[1]
    lead_elsewhere(site, second)
    site.skip_to(NOON + HOUR)
    assert_quiet(site, requests, disturbance, second)
    site.run_until(NOON + HOUR + 110)
    assert [(run.worker, 100 <= lateness(run) < 100.7) for run in site.runs[1:]] == [(second, True)]


@pytest.mark.parametrize("disturbance", DISTURBANCES)
def test_a_long_run_elsewhere_causes_no_request_and_its_end_starts_the_next(site, requests, disturbance):
    site.declare(30)
    first, holder, _ = site.order()
    lead_elsewhere(site, first)
    with site[holder].lock("once:job"):
        site.run_until(NOON + 30)
        assert_quiet(site, requests, disturbance, first)
        released = site.now
    site.group.run(4)
    assert [(run.worker, run.began - released < PROMPT) for run in site.runs] == [(first, True)]
    assert {worker for worker, kind in requests if kind == "lock"} == {first}


def test_backups_send_nothing_during_a_long_run(site, requests):
    counts = []

    def work(run):
        if len(site.runs) == 1:
            for pause in (10, MINUTE):
                site.group.run(pause)
                counts.append(len(requests))

    site.declare(20, work=work)
    site.run_until(NOON + 95)
    assert counts[0] == counts[1] and seconds(site) == [20, 80]
    assert site.runs[1].began - site.runs[0].ended < PROMPT


@pytest.mark.parametrize("limit", ["too many", "refused"])
def test_without_a_subscription_a_held_lock_is_checked_less_and_less_often(site, requests, monkeypatch, limit):
    if limit == "too many":
        monkeypatch.setattr(presence, "_OBSERVED_MAX", 0)
    else:
        error = coord.QueueFull("limit")
        for kind in VIEWS:
            monkeypatch.setattr(kind, "observe", lambda _, name, changed, ended: ended(error) or (lambda: None))
    site.declare(HOUR, on="a")
    with site["b"].lock("once:job"):
        site.skip_to(NOON + HOUR + 20)
        requests.clear()
        site.group.run(80)
        assert 0 < len(requests) <= 4 * 13  # four reads for each check, and at most 8 s between checks
    site.group.run(8.5)
    assert seconds(site) == [HOUR]


def test_a_worker_that_may_follow_nothing_still_runs_and_resumes(site, monkeypatch):
    for kind in VIEWS:
        monkeypatch.setattr(kind, "follow", lambda _, prefix, changed, ended: ended(coord.AuthenticationError("no")))
    job = site.declare(30)
    site.run_until(NOON + 35)
    job.pause()
    site.run_until(NOON + 70)
    assert seconds(site) == [30]
    job.resume()
    site.group.run(8.5)
    assert seconds(site) == [30, 60]


# -- faults


@pytest.mark.parametrize("seed", slow_after(1, range(40)))
def test_no_due_time_is_missed_or_repeated_under_faults_and_churn(deploy, seed):
    rng, period, periods = random.Random(seed), 40, 8
    options = {"jitter": rng.choice([0, 5]), "retry": 2, "fenced": True}

    def work(run):
        if rng.random() < 0.3 and site.dues().count(run.due) == 1:
            run.worker = None
            fail(run)

    def restart(worker):
        site.restart(worker)
        site.declare(period, on=[worker], work=work, **options)

    def redeclare(worker):
        site.declare(period, on=[worker], work=work, replace=True, **options)

    with deploy(NOON + 1, seed=seed) as site:
        group = site.group
        site.declare(period, work=work, **options)
        for number in range(1, periods + 1):
            worker, duration = rng.choice(site.names), rng.choice([0.5, 3, 14])
            start, end = rng.choice(
                [
                    ((site.pause, worker), (site.resume, worker)),
                    ((site.isolate, worker), (group.heal,)),
                    ((setattr, group, "loss", 0.2), (setattr, group, "loss", 0.0)),
                    ((site[worker].unschedule, "job"), (redeclare, worker)),
                    ((restart, worker), (int,)),
                ]
            )
            # A fault starts before the run, because a crash in the middle of a run repeats it by design.
            site.run_until(NOON + number * period - rng.uniform(0.2, 2))
            group.after(duration, *end)
            with suppress(coord.Unavailable):
                start[0](*start[1:])
        site.run_until(NOON + (periods + 1) * period - 1)
        assert [run.due - NOON for run in site.runs if run.worker] == [n * period for n in range(1, periods + 1)]
