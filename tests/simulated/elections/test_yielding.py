"""Leader and shard functions that yield or return early, and handles that act for their process, in virtual time."""

from contextvars import ContextVar
from functools import partial

import pytest

from coord._consensus.names import election_lock
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._features.elections.transfers.listing import list_elections
from coord._features.elections.transfers.operation import transfer
from coord._logs import logs
from coord._reporting.facts import facts_in
from coord._reporting.failure_rows import read_failures, with_failures
from coord._reporting.problems import find_problems
from coord.errors import CoordError
from coord.testing import Group
from support.waiting import MAX_WAIT

pytestmark = pytest.mark.quick


@pytest.fixture
def group():
    with Group(virtual=True, seed=7) as group:
        yield group


def declare(group, name, steps, kind="election"):
    def work(leadership):
        with group[name].lock(f"inner {name}"):
            steps.append(f"start {name}")
            yield
            group.run(2)
            steps.append(f"stop {name}")

    if kind == "shard":
        shards = group[name].shards("s", count=1)
        shards.on_assigned(work)
        return shards.close
    group[name].on_leader(work)
    return group[name].election("leader").resign


def move(group):
    caller = caller_of(group["c"])
    store = CoordinatorStore(caller)
    store.sleep = group.run
    return transfer(store, partial(list_elections, caller, timeout=10), "leader", None, 40)


def problems(group):
    caller = caller_of(group["c"])
    loop = caller.running_loop()
    facts = with_failures(facts_in(loop.engine.report.build()), read_failures(caller.config()), loop.wall_clock())
    return [problem.text for problem in find_problems(facts) if problem.kind == "failing"]


def logged(caplog):
    logs.flush(MAX_WAIT)
    return caplog.text


@pytest.mark.parametrize("kind", ["election", "shard"])
@pytest.mark.parametrize("end", ["resign", "stop", "partition"])
def test_the_cleanup_ends_before_the_successor_starts(group, caplog, kind, end):
    steps = []
    resign = declare(group, "a", steps, kind)
    group.wait_until(lambda: steps, timeout=60)
    declare(group, "b", steps, kind)
    group.run(10)
    assert steps == ["start a"]
    {"resign": resign, "stop": group["a"].stop, "partition": partial(group.partition, ["a"])}[end]()
    group.wait_until(lambda: len(steps) == 3, timeout=60)
    assert steps == ["start a", "stop a", "start b"]
    assert "returned while it leads" not in logged(caplog)


def test_the_cleanup_runs_in_the_context_of_the_start(group):
    tenant, seen = ContextVar("tenant", default=None), []

    @group["a"].on_leader
    def lead():
        with tenant.set("acme"):
            yield
            seen.append(tenant.get())
        seen.append(tenant.get())

    group.run(5)
    assert group["a"].election("leader").resign()
    assert seen == ["acme", None]


def test_a_function_that_yields_is_transferred(group):
    steps = []
    for name in "ab":
        declare(group, name, steps)
        group.run(5)
    move(group)
    group.run(1)
    assert steps == ["start a", "stop a", "start b"]


def test_a_function_that_has_returned_counts_as_working(group, caplog):
    terms = []
    group["a"].on_leader(terms.append)
    group.run(5)
    resign = declare(group, "b", [])
    group.run(5)
    with pytest.raises(CoordError, match="its function has returned"):
        move(group)
    assert not problems(group)

    group.partition(["a"])
    group.wait_until(lambda: group["b"].election("leader").is_leader, timeout=60)
    group.heal()
    group.run(60)
    (problem,) = problems(group)
    assert "A former leader may still be working in a" in problem

    resign()
    group.run(60)
    assert len(terms) == 2 and problems(group) == [problem]
    assert logged(caplog).count("returned while it leads") == 1

    group["a"].election("leader").resign()
    group.run(120)
    assert not problems(group)


@pytest.mark.parametrize("yields", [False, True])
def test_a_function_that_has_returned_stays_a_problem_if_its_process_wins_after_each_outage(group, yields):
    terms = []

    def stop_nothing(leadership):
        terms.append(leadership)
        yield

    group["a"].on_leader(stop_nothing if yields else terms.append)
    group.run(60)
    assert not problems(group)
    for count in 2, 3:
        group.partition(["a"])
        group.run(30)
        group.heal()
        group.wait_until(lambda count=count: len(terms) == count, timeout=60)
        group.run(15)
        for _ in range(12):
            group.run(4)
            assert ["may still be working in a" in each for each in problems(group)] == ([] if yields else [True])


def test_a_new_handle_acts_for_its_process(group):
    steps = []
    handle = partial(group["a"].election, "leader")
    handle().on_revoked(lambda leadership, reason: steps.append(reason))
    declare(group, "a", steps)
    for _ in range(2):
        group.run(5)
        assert handle().resign()
        group.run(5)
        assert handle().leader() is None
        handle().volunteer()
        handle().volunteer()
    group.run(5)
    assert steps == ["start a", "stop a", "resigned"] * 2 + ["start a"]
    assert not caller_of(group["a"]).view.lock(election_lock("leader")).queue


def test_a_new_handle_undoes_the_resignation_of_the_leader_function(group):
    terms = []

    @group["a"].on_leader
    def lead(leadership):
        terms.append(leadership)
        yield

    group.run(5)
    terms[0].release()
    group["a"].election("leader").volunteer()
    group.run(5)
    assert len(terms) == 2


def test_the_hooks_of_a_new_handle_can_stop_the_work(group, caplog):
    steps = []
    group["a"].election("leader").on_jeopardy(lambda: steps.append("jeopardy"))
    group["a"].election("leader").on_revoked(lambda: steps.append("stop"))
    group["a"].on_leader(lambda: steps.append("start"))
    group.run(5)
    group.partition(["a"])
    group.run(60)
    assert steps == ["start", "jeopardy", "stop"]
    assert "returned while it leads" not in logged(caplog)
