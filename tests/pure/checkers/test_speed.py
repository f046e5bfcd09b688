"""The checkers scale to long histories. Work is counted in steps, because time depends on the machine."""

import pytest

from coord.testing.history import Found, Operation
from coord.testing.linearizability import LINEARIZABLE, VIOLATION, check_config
from pure.checkers.generate import Group, Run, Shape, last_found
from support.checkers.anomalies import STALE_READ
from support.checkers.revisions import check_revisions
from support.work import events

KINDS = ("put", "get", "compare_and_set")
#: The most search steps allowed for each operation.
STEPS_EACH = 20


def generated(count: int, clients: int, silent: float = 0.0) -> Run:
    shape = Shape(count, clients, keys=1, kinds=KINDS, unknown=0, failed=0, silent=silent)
    return Group("speed", shape).run()


def spoil(run: Run) -> None:
    """Make the read at three quarters of the history return a value that is 100 writes old."""
    gets = [op for op in run.operations if op.kind == "get" and isinstance(op.found, Found) and op.outcome == "ok"]
    get = gets[len(gets) * 3 // 4]
    assert isinstance(get.found, Found)
    before = [op.number for op in run.operations if op.returned < get.invoked]
    puts = sorted(run.points[number][1] for number in before if number in run.points)
    found = last_found(run, "k0", puts[-100])
    assert found is not None
    get.found, get.at = Found(found.value, found.revision if get.found.revision else 0), 0


@pytest.mark.parametrize("silent", [0.0, 1.0], ids=["revisions", "values"])
def test_the_search_takes_few_steps_for_each_operation(silent: float) -> None:
    shape = ("put", "get") if silent else KINDS
    run = Group("speed", Shape(1000, 5, keys=1, kinds=shape, unknown=0, failed=0, silent=silent)).run()
    judgement = check_config(run.operations)
    assert judgement.verdict == LINEARIZABLE, str(judgement)
    assert judgement.steps <= STEPS_EACH * 1000
    spoil(run)
    judgement = check_config(run.operations)
    assert judgement.verdict == VIOLATION, str(judgement)
    assert judgement.steps <= STEPS_EACH * 1000


def test_the_revision_checks_take_linear_work() -> None:
    """With quadratic work, long runs could not be checked."""
    few, many = (events(lambda count=count: revision_checks(count)) for count in (500, 5000))
    assert many < 15 * few


def revision_checks(count: int) -> None:
    operations: list[Operation] = []
    writes: list[Operation] = []
    # Fifty clients take turns, and their operations overlap. This simple history is fast to generate.
    for number in range(count):
        client, at = f"c{number % 50}", number / 50
        operation = Operation(number, client, client, "put", at, returned=at + 0.9, outcome="ok")
        if number % 2:
            operation.puts, operation.revision = {"k": number}, number + 2
            writes.append(operation)
        elif writes:
            operation.kind, operation.key = "get", "k"
            operation.found = Found(writes[-1].puts["k"], writes[-1].revision)
        else:
            operation.kind, operation.key, operation.found = "get", "k", None
        operations.append(operation)
    report = check_revisions(operations)
    assert report.ok, str(report)
    assert report.checked == count
    spoiled, stale = operations[count * 4 // 5], writes[count * 2 // 5 - 100]
    spoiled.found = Found(stale.puts["k"], stale.revision)
    report = check_revisions(operations)
    assert report.names == {STALE_READ}, str(report)
