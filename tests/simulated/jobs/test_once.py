"""Jobs run once per period, even if callers die, pause or disagree about the date."""

import inspect
from collections.abc import Iterator
from contextvars import Context
from functools import partial
from typing import Any

import pytest

import coord
from coord._extensions.jobs import rules as job_rules
from coord._extensions.jobs.once import records
from coord._extensions.jobs.records import RECORDS
from coord.testing import Group
from support.slow import slow

pytestmark = pytest.mark.quick

TTL = coord.Options().session_ttl
#: Long enough for a lost holder's session to expire and for its lock-delay to pass.
LOST = 3 * TTL


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(virtual=True, seed=11) as group:
        yield group


class Journal:
    """Records each run with its member and period key."""

    def __init__(self) -> None:
        self.runs: list[tuple[str, str]] = []

    def job(self, node: coord.Node, **options: Any) -> Any:
        options = {"key": "monday", **options}

        @node.once("report", **options)
        def report(key: str) -> str:
            self.runs.append((node.name, key))
            return f"{key} by {node.name}"

        return report


def state(node: coord.Node, key: str = "monday") -> dict[str, Any]:
    return node.config.get(f"{RECORDS}report/{key}", linearizable=True)


def test_only_one_of_several_callers_runs_the_job(group: Group) -> None:
    journal = Journal()
    jobs = [journal.job(node) for node in group.running for _ in range(5)]
    assert [job() for job in jobs] == [f"monday by {group.running[0].name}", *[None] * 14]
    assert [job.run().outcome for job in jobs] == ["done"] * 15
    assert len(journal.runs) == 1
    (record,) = records(group.running[0].config)
    assert (record.name, record.key, record.state, record.tries) == ("report", "monday", "done", 1)
    assert record.ended is not None and record.ended >= record.began


def test_each_period_runs_once_and_an_old_one_can_be_backfilled(group: Group) -> None:
    journal, today = Journal(), ["monday"]
    job = journal.job(group["a"], key=lambda: today[0])
    assert job() and not job()
    today[0] = "tuesday"
    assert job() == "tuesday by a"
    assert job(key="sunday") == "sunday by a" and job(key="sunday") is None
    today[0] = None
    assert job.run() == coord.JobRun("not_now", None)
    assert [key for _, key in journal.runs] == ["monday", "tuesday", "sunday"]


def test_other_callers_skip_or_wait_while_a_job_runs(group: Group) -> None:
    seen = []
    other = group["b"].once("report", key="monday")(lambda: seen.append("twice"))
    patient = group["b"].once("report", key="monday", on_busy="wait", timeout=1.0)(lambda: seen.append("twice"))

    @group["a"].once("report", key="monday")
    def report(hold: coord.Hold) -> None:
        assert hold.held() and state(group["b"])["state"] == "running"
        seen.extend([other.run().outcome, patient.run().outcome])

    report()
    assert seen == ["busy", "busy"]
    assert patient.run().outcome == "done"


def test_a_job_that_raises_is_retried_after_a_delay(group: Group) -> None:
    fails = [True]

    @group["a"].once("report", key="monday", retry=30.0)
    def report() -> str:
        if fails[0]:
            raise KeyError("no such table")
        return "done"

    with pytest.raises(KeyError):
        report()
    assert state(group["a"])["state"] == "failed" and "no such table" in state(group["a"])["error"]
    assert report.run().outcome == "resting"
    group.run(40.0)
    fails[0] = False
    assert report.run() == coord.JobRun("ran", "monday", "done")
    assert state(group["a"])["tries"] == 2


def test_a_job_is_given_up_after_its_last_attempt(group: Group) -> None:
    @group["a"].once("report", key="monday", attempts=2, retry=0.0)
    def report() -> None:
        raise KeyError("again")

    for _ in range(2):
        with pytest.raises(KeyError):
            report()
    assert report.run().outcome == "given_up"
    del group["a"].config[f"{RECORDS}report/monday"]
    with pytest.raises(KeyError):
        report()


def test_the_next_call_takes_over_from_a_worker_that_died(group: Group) -> None:
    journal = Journal()
    followers = [node for node in group.running if node is not group.leader()]
    dies, other = followers

    @dies.once("report", key="monday")
    def report() -> None:
        group.kill(dies)

    with pytest.raises(coord.CoordError):
        report()
    job = journal.job(other)
    assert job.run().outcome == "busy"
    group.run(LOST)
    assert job() == f"monday by {other.name}"
    assert state(other)["tries"] == 2


def test_a_worker_that_is_partitioned_beyond_its_lease_cannot_record_its_result(group: Group) -> None:
    journal = Journal()
    followers = [node for node in group.running if node is not group.leader()]
    cut, other = followers
    job = journal.job(other)

    @cut.once("report", key="monday")
    def report() -> None:
        group.partition([cut])
        group.run(LOST + 60.0)
        assert job() == f"monday by {other.name}"
        group.heal()

    with pytest.raises(coord.LockLost):
        report()
    assert state(other) == state(cut) and state(cut)["by"] == other.name
    assert len(journal.runs) == 1


def test_two_runs_in_one_process_have_their_own_state(group: Group) -> None:
    """The first run loses its lock, and the same job object repeats the run before the first one has ended."""
    node, holds = group.leader(), []

    @node.once("report", key="monday")
    def report(hold: coord.Hold) -> None:
        holds.append(hold)
        if len(holds) == 1:
            group.lose_lock_now(node)
            group.run(LOST)
            assert Context().run(report.run).outcome == "ran"  # as on another thread

    with pytest.raises(coord.LockLost):
        report()
    assert (state(node)["state"], state(node)["tries"]) == ("done", 2)


def test_the_result_is_recorded_after_an_outage_at_the_end_of_a_run(group: Group) -> None:
    node = group.leader()
    others = [other for other in group.running if other is not node]

    @node.once("report", key="monday")
    def report() -> str:
        for other in others:
            group.pause(other)
        for other in others:
            group.after(8.0, group.resume, other)
        return "worked"

    assert report() == "worked"
    assert state(node)["state"] == "done"


def test_older_periods_are_forgotten_and_the_newest_is_not(group: Group) -> None:
    journal, today = Journal(), ["1"]
    job = journal.job(group["a"], key=lambda: today[0], keep=100.0, retry=0.0)
    for day in "123":
        today[0] = day
        job()
    job(key="0")
    assert [record.key for record in records(group["a"].config, "report")] == ["0", "1", "2", "3"]
    group.run(300.0)
    assert [record.key for record in records(group["a"].config, "report")] == ["3"]
    assert job.run().outcome == "done"


@pytest.mark.parametrize("rounds", [8, *slow(20)])
def test_hosts_whose_dates_differ_do_not_delete_each_others_records(group: Group, rounds: int) -> None:
    journal = Journal()
    early = journal.job(group["a"], key="tuesday", keep=100.0, retry=0.0)
    late = journal.job(group["b"], key="monday", keep=100.0, retry=0.0)
    for _ in range(rounds):
        early()
        late()
        group.run(30.0)
    assert sorted(key for _, key in journal.runs) == ["monday", "tuesday"]


def test_a_start_is_retried_after_a_concurrent_write(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    begin, writes = job_rules.begin, [1, 2, 3]

    def overtaken(*arguments: Any) -> Any:
        start = begin(*arguments)
        if writes:
            group["b"].config[f"{RECORDS}report/monday"] = writes.pop()
        return start

    monkeypatch.setattr(job_rules, "begin", overtaken)
    assert Journal().job(group["a"])() == "monday by a"


def test_a_record_that_another_session_owns_is_an_error(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    begins = iter([job_rules.begin] * 10)
    monkeypatch.setattr(job_rules, "begin", lambda *arguments: next(begins)(*arguments))
    group["b"].config.put(f"{RECORDS}report/monday", 1, ephemeral=True)
    with pytest.raises(coord.Conflict, match="ephemeral"):
        Journal().job(group["a"])()


def test_a_job_that_is_called_by_a_scheduler_needs_no_arguments(group: Group) -> None:
    """APScheduler checks the function's signature against the arguments that it is configured to pass."""

    @group["a"].once("report", key="monday")
    def report(place: str, key: str, hold: coord.Hold) -> str:
        """Writes it."""
        return f"{place} {key} {hold.name}"

    assert list(inspect.signature(report).parameters) == ["place"]
    assert (report.__name__, report.__doc__) == ("report", "Writes it.")
    assert report("there") == "there monday once:report"
    locked = group["a"].locked("x")(lambda place, hold: place)
    leads = group["a"].leader_only("x")(lambda place, leadership: place)
    assert [list(inspect.signature(each).parameters) for each in (locked, leads)] == [["place"]] * 2


def test_names_may_contain_slashes_and_keys_any_character(group: Group) -> None:
    node, runs = group["a"], []
    for name, key in (("a", "b/c"), ("a/b", "c"), ("a", "b"), ("ä b", "50 %/ü")):
        assert node.once(name, key=key)(partial(runs.append, (name, key))).run().outcome == "ran"
    assert sorted((record.name, record.key) for record in records(node.config)) == sorted(runs)
    assert [record.key for record in records(node.config, "a")] == ["b", "b/c"]


@pytest.mark.parametrize(
    "options",
    [
        {"key": ""},
        {"key": 7},
        {"key": "ü" * 101},
        {"key": "\ud800"},
        {"on_busy": "raise"},
        {"attempts": 0},
        {"retry": -1},
        {"keep": "2 d"},
    ],
)
def test_invalid_arguments_are_rejected_immediately(group: Group, options: dict[str, Any]) -> None:
    with pytest.raises(coord.ConfigurationError):
        group["a"].once("report", **{"key": "monday", **options})


def test_a_coroutine_is_refused(group: Group) -> None:
    async def report() -> None: ...

    with pytest.raises(TypeError):
        group["a"].once("report", key="monday")(report)
    with pytest.raises(coord.ConfigurationError):
        group["a"].once("report", key=lambda: 7)(lambda: None)()


def test_stop_waits_for_running_jobs_and_starts_no_new_ones(group: Group) -> None:
    node = group["a"]
    seen = []

    @node.once("report", key="monday")
    def report() -> None:
        node.stop(1.0)
        seen.append(group["b"].lock("once:report").describe().holders)

    with pytest.raises(coord.CoordError):
        report()
    assert seen[0], "a running job must keep its lock"
    with pytest.raises(coord.ClosedError):
        report()
