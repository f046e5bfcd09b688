"""When failing leaders and shard functions are problems, and what their records cost, in virtual time."""

import asyncio
import signal
import sys
import uuid
from contextlib import suppress
from types import SimpleNamespace

import pytest

import coord
from coord._features.calls.caller import caller_of
from coord._features.elections import work_failures
from coord._logs import logs
from coord._records.work_failure import FAILURES
from coord._reporting.facts import facts_in
from coord._reporting.failure_rows import read_failures, with_failures
from coord._reporting.problems import find_problems
from coord.testing import Group
from support.waiting import MAX_WAIT

pytestmark = pytest.mark.quick


@pytest.fixture
def group():
    with Group(virtual=True, seed=7) as group:
        yield group


def facts_of(node):
    caller = caller_of(node)
    loop = caller.running_loop()
    return with_failures(facts_in(loop.engine.report.build()), read_failures(caller.config()), loop.wall_clock())


def rows(node):
    return facts_of(node).failures


def states(node):
    """Return whether each recorded failure is still a problem."""
    return [row["failing"] for row in rows(node)]


@pytest.mark.parametrize("kind", ["election", "shard"])
@pytest.mark.parametrize("seconds", [0, 40])
def test_a_crash_loop_is_a_problem_until_it_runs_again(group, kind, seconds):
    node = group["a"]
    loop = caller_of(node).running_loop()
    is_broken = True
    seen = []

    def work(leadership):
        if is_broken:
            loop.waiter().wait_idle(seconds)
            raise OSError("no such column")

    def sample():
        seen.extend(states(node))
        loop.later(1, sample)

    (node.on_leader if kind == "election" else node.shards("mail", count=1).on_assigned)(work)
    loop.later(1, sample)
    group.run(200)
    assert len(seen) > 100 and all(seen)
    is_broken = False
    group.run(max(15, 2 * seconds) + (12 if kind == "election" else 62))
    assert states(node) == [False]


def test_a_candidate_whose_session_has_ended_is_not_retrying(group):
    group.leader()
    for name in "a", "c":
        group[name].on_leader(lambda leadership: 1 / 0)
    group.run(2)
    group["c"].stop()
    group.run(3)
    [row] = rows(group["b"])
    assert row["failures"] == 2 and [one["owner"] for one in row["retrying"]] == ["a"]


def test_the_log_has_the_end_of_every_term_of_a_crash_loop(group, caplog, monkeypatch):
    monkeypatch.setattr(logs, "REPEAT_SECONDS", 1e9)
    caplog.set_level("INFO", "coord")
    name = uuid.uuid4().hex  # the rate limit also counts the messages of earlier tests
    election = group["a"].election(name)
    election.on_elected(lambda leadership: 1 / 0)
    election.volunteer()
    group.run(100)
    group["a"].stop()
    assert caplog.text.count(f"no longer leads '{name}'") == caplog.text.count(f"elected leader of '{name}'") > 6


def test_a_healthy_successor_clears_the_problem(group):
    group.leader()
    for name in "a", "c":
        group[name].on_leader(lambda leadership: 1 / 0)
    group.run(5)
    [row] = rows(group["b"])
    assert row["failures"] == 2 and {one["owner"] for one in row["retrying"]} == {"a", "c"}
    successor = group["b"].election("leader")
    successor.volunteer()
    group.run(5)
    assert states(group["c"]) == [True]
    group.run(17)
    assert states(group["c"]) == [False]

    heir = group["b"].election("leader", priority=1)
    heir.volunteer()
    successor.resign()
    group.run(1)
    assert states(group["c"]) == [False], "a change of leader is not a failure"


def test_the_cleanup_of_the_failed_term_is_not_a_recovery(group):
    node = group["a"]
    loop = caller_of(node).running_loop()
    seen = []

    def clean_up():
        if not seen:
            loop.waiter().wait_idle(100)
            seen.extend(states(node))

    election = node.election("beat")
    election.on_elected(lambda leadership: 1 / 0)
    election.on_revoked(clean_up)
    election.volunteer()
    group.run(105)
    assert seen == [True]


def test_a_failed_cleanup_keeps_the_cause_and_a_removed_election_clears(group):
    election = group["a"].election("beat")
    election.on_elected(lambda leadership: 1 / 0)
    election.on_revoked(lambda: [][0])
    election.volunteer()
    group.run(5)
    election.close()
    assert "ZeroDivisionError" in group["a"].config[f"{FAILURES}election/beat"]["error"]
    group.run(90)
    assert states(group["a"]) == [False]


def test_only_the_latest_records_are_kept(group, monkeypatch):
    monkeypatch.setattr(work_failures, "RECORDS_MAX", 2)
    node = group["a"]
    node.config[f"{FAILURES}election/0"] = "malformed"
    assert states(node) == []
    for number in range(4):
        election = node.election(str(number))
        election.on_revoked(lambda: 1 / 0)
        with election.lead():
            pass
    assert node.config.keys(FAILURES) == [f"{FAILURES}election/2", f"{FAILURES}election/3"]
    assert node.config.entry(f"{FAILURES}election/3").expires


def test_items_that_fail_together_share_their_writes(group):
    node = group["a"]
    node.shards("mail", count=30).on_assigned(lambda shard: 1 / 0)
    group.run(40)
    [key] = node.config.keys(FAILURES)
    assert node.config.entry(key).version < 10


def test_a_refused_record_is_logged_once_and_the_hook_is_retried(group, monkeypatch, caplog):
    def refuse(*arguments, **keywords):
        raise coord.QuotaExceeded("the map is full")

    monkeypatch.setattr(work_failures, "_write", refuse)
    election = group["a"].election("beat")
    election.on_elected(lambda leadership: 1 / 0)
    election.volunteer()
    group.run(30)
    logs.flush(60)
    assert election.failures > 1 and caplog.text.count("was not recorded") == 1


def test_the_count_starts_again_after_a_recovery(group):
    group.leader()
    for _ in range(2):
        election = group["a"].election("job")
        election.on_elected(lambda leadership: 1 / 0)
        election.volunteer()
        group.run(15)
        election.close()
        group.run(100)
        assert [(row["failures"], row["failing"]) for row in rows(group["a"])] == [(2, False)]


@pytest.mark.parametrize("kind", ["election", "shard"])
@pytest.mark.parametrize("is_stopping", [False, True])
def test_sys_exit_is_a_failure_only_before_stopping_is_set(group, kind, is_stopping):
    calls = []

    def work(leadership):
        calls.append(leadership)
        if is_stopping:
            leadership.stopping.set()
        raise SystemExit

    (group["a"].on_leader if kind == "election" else group["a"].shards("mail", count=1).on_assigned)(work)
    group.run(30)
    assert calls and bool(rows(group["a"])) != is_stopping


def test_work_that_outlives_its_leadership_is_one_failure_and_a_problem_until_it_stops(group):
    node, other = group.followers()
    with suppress(coord.LeadershipLost), node.election("job", stop_timeout=1).lead():
        other.election("job").volunteer()
        group.partition([node.name], [name for name in group.names if name != node.name])
        group.run(30)
        group.heal()
        group.run(20)
        for _ in range(100):
            group.run(1)
            assert [(row["failing"], row["failures"]) for row in rows(other)] == [(True, 1)]
    group.run(16)
    assert states(other) == [False]


def test_a_function_that_has_returned_before_a_loss_is_one_failure(group):
    terms = []
    group["a"].on_leader(terms.append)
    group.wait_until(lambda: terms)
    group["b"].election("leader").volunteer()
    group.partition(["a"])
    group.run(30)
    group.heal()
    group.run(60)
    assert [(row["failing"], row["failures"]) for row in rows(group["b"])] == [(True, 1)]


@pytest.mark.parametrize(("on_revoked", "warnings"), [(False, 1), (True, 0)])
def test_a_loop_that_returns_early_is_logged_once(group, caplog, monkeypatch, on_revoked, warnings):
    monkeypatch.setattr(logs, "REPEAT_SECONDS", 0)
    election = group["a"].election("mailer")
    election.on_elected(id)
    if on_revoked:
        election.on_revoked(lambda: None)
    for _ in range(2):
        election.volunteer()
        group.run(10)
        assert election.is_leader
        election.resign()
    logs.flush(MAX_WAIT)
    assert caplog.text.count("id() returned while it leads election 'mailer'") == warnings


def in_block(election, work):
    with election.lead() as leadership:
        work(leadership)


each_call = pytest.mark.parametrize("call", [coord.Election.run, in_block])


@each_call
@pytest.mark.parametrize("pause", [0, 100])
def test_an_exception_for_the_caller_is_a_problem_only_while_it_repeats(group, caplog, call, pause):
    group.leader()
    node = group["a"]
    loop = caller_of(node).running_loop()
    election = node.election("alerts")
    for count in 1, 2, 3:
        group.run(pause)
        assert states(node) == [[], [False], [True]][count - 1]
        started = loop.clock()
        with pytest.raises(ZeroDivisionError):
            call(election, lambda leadership: 1 / 0)
        assert loop.clock() - started < 1, "no retry delay applies"
        [row] = rows(node)
        assert (row["failures"], row["failing"], row["retrying"]) == (count, count > 1, [])
    [problem] = find_problems(facts_of(node))
    assert problem.text.startswith("Its leader failed 3 times, most recently in a: ZeroDivisionError")
    election.volunteer()
    group.run(max(15, 2 * pause) + 2)
    assert states(node) == [False]
    logs.flush(MAX_WAIT)
    assert not election.failures and not [record for record in caplog.records if record.levelname != "INFO"]


@each_call
@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt, asyncio.CancelledError])
def test_an_exit_or_a_cancellation_is_not_recorded(group, call, kind):
    def work(leadership):
        raise kind

    with pytest.raises(kind):
        call(group["a"].election("alerts"), work)
    assert rows(group["a"]) == []


@pytest.fixture
def frameworks(monkeypatch):
    """Stand-ins for the command-line frameworks, which the quick tests do not install."""
    for module in "click.exceptions", "asyncclick.exceptions", "typer":
        monkeypatch.setitem(sys.modules, module, SimpleNamespace(Exit=type("Exit", (RuntimeError,), {})))


def exit_request(module, code):
    request = sys.modules[module].Exit()
    request.exit_code = code
    return request


def group_of(*errors):
    return BaseExceptionGroup("tasks", errors)


class Exit(RuntimeError):
    """An unrelated exception that resembles Click's."""

    exit_code = 0


#: How to create each exception, and whether it is a failure.
EXITS = {
    "click": (lambda: exit_request("click.exceptions", 0), False),
    "click with an error": (lambda: exit_request("click.exceptions", 2), True),
    "asyncclick": (lambda: exit_request("asyncclick.exceptions", 0), False),
    "typer": (lambda: exit_request("typer", 0), False),
    "typer with an error": (lambda: exit_request("typer", 1), True),
    "unrelated": (Exit, True),
    "group": (lambda: group_of(group_of(exit_request("click.exceptions", 0))), False),
    "group with sys.exit()": (lambda: group_of(SystemExit()), False),
    "group with an error": (lambda: group_of(exit_request("click.exceptions", 0), OSError()), True),
}


@each_call
@pytest.mark.parametrize("case", EXITS)
def test_a_request_to_exit_with_status_0_reaches_the_caller_without_a_record(group, frameworks, call, case):
    create, is_failure = EXITS[case]
    error = create()

    def work(leadership):
        raise error

    with pytest.raises(type(error)):
        call(group["a"].election("alerts"), work)
    assert bool(rows(group["a"])) == is_failure


@each_call
def test_an_exception_from_a_signal_handler_is_not_recorded(group, call):
    previous = signal.signal(signal.SIGINT, lambda number, frame: 1 / 0)
    try:
        with pytest.raises(ZeroDivisionError):
            call(group["a"].election("alerts"), lambda leadership: signal.raise_signal(signal.SIGINT))
    finally:
        signal.signal(signal.SIGINT, previous)
    assert rows(group["a"]) == []


@each_call
def test_a_call_that_a_stop_has_ended_is_not_recorded(group, call):
    def work(leadership):
        leadership.release()
        raise coord.ClosedError("stopped")

    with pytest.raises(coord.ClosedError):
        call(group["a"].election("alerts"), work)
    assert rows(group["a"]) == []


@each_call
def test_an_exception_after_a_loss_is_not_recorded(group, call):
    node = group.followers()[0]
    terms = []

    def work(leadership):
        terms.append(leadership)
        if len(terms) == 1:
            group.partition([node.name], [name for name in group.names if name != node.name])
            group.run(12)
            group.heal()
            group.run(5)
            raise OSError("fenced")

    with suppress(OSError):
        call(node.election("alerts"), work)
    assert rows(node) == []


@each_call
@pytest.mark.parametrize("lease_left", [0.5, 5])
def test_an_outage_neither_replaces_the_exception_nor_logs_its_record(group, caplog, call, lease_left):
    node = group.followers()[0]

    def work(leadership):
        group.partition([node.name], [name for name in group.names if name != node.name])
        group.run(leadership.remaining() - lease_left)
        raise OSError("offline")

    with pytest.raises(OSError, match="offline"):
        call(node.election("alerts"), work)
    logs.flush(MAX_WAIT)
    assert "not recorded" not in caplog.text
