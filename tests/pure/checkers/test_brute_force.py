"""The search and the checks by revision, compared with trying every order, on hundreds of small random histories.

`COORD_CHECKER_HISTORIES=10000` compares so many of each kind.
"""

import os
import random
from collections import Counter

import pytest

from coord.testing.history import CONFLICT, DELETE, GET, OK, UNSAID, WRITES, Operation
from coord.testing.linearizability import LINEARIZABLE, UNDECIDED, check, check_config
from coord.testing.models import ConfigModel
from pure.checkers.brute_force import is_possible
from pure.checkers.generate import Group, Run, Shape, perturb
from support.checkers.revisions import check_revisions
from support.register_model import RegisterModel

HISTORIES = int(os.environ.get("COORD_CHECKER_HISTORIES", "150"))
#: Each shape exercises a different difficulty.
SHAPES = {
    "revisions": Shape(8, clients=3, keys=1, kinds=("put", "get", "get", "compare_and_set", "delete"), unknown=0),
    "unknown": Shape(7, clients=4, keys=1, kinds=("put", "get", "get", "compare_and_set", "delete"), unknown=0.4),
    "values": Shape(8, clients=4, keys=1, kinds=("put", "get", "get", "delete"), silent=1, unknown=0.2),
    "some revisions": Shape(
        7, clients=4, keys=1, kinds=("put", "get", "compare_and_set", "delete"), silent=0.5, unknown=0.2
    ),
    "transactions": Shape(7, clients=3, keys=2, kinds=("transaction", "put", "get", "get"), unknown=0.2),
}
#: Shapes for which the search is incomplete: every history that it rejects is impossible, but it may accept an
#: impossible one.
ONE_WAY = {"transactions"}


def small(seed: str, shape: Shape) -> Run:
    """Return a short history with many concurrent operations. Nine in ten are changed at random."""
    rng = random.Random(seed)
    run = Group(seed, shape).run()
    run.operations = [op for op in run.operations if op.kind != "look"]
    if rng.random() < 0.9:
        perturb(run, rng)
    return run


def text(operations: list[Operation]) -> str:
    return "\n".join(map(str, operations))


@pytest.mark.parametrize("name", SHAPES)
def test_the_search_agrees_with_trying_every_order(name: str) -> None:
    verdicts: Counter[bool] = Counter()
    for seed in range(HISTORIES):
        operations = small(f"{name} {seed}", SHAPES[name]).operations
        possible, judgement = is_possible(operations), check_config(operations)
        verdicts[possible] += 1
        assert judgement.verdict != UNDECIDED, "the search gave up on a small history"
        found = judgement.verdict == LINEARIZABLE
        if name not in ONE_WAY:
            assert found == possible, f"seed {seed}: possible is {possible}: {judgement}\n{text(operations)}"
        else:
            assert found >= possible, f"seed {seed}: a possible history was rejected: {judgement}\n{text(operations)}"
        if not found:
            assert not is_possible(judgement.window), (
                f"seed {seed}: the window is linearizable: {judgement}\n{text(operations)}"
            )
    print(f"\n{name}: {dict(verdicts)}")
    assert min(verdicts[True], verdicts[False]) > HISTORIES // 10, "nearly all histories have the same verdict"


def test_the_register_agrees_with_the_map_without_revisions() -> None:
    verdicts: Counter[bool] = Counter()
    for seed in range(HISTORIES):
        operations = small(f"register {seed}", SHAPES["values"]).operations
        possible, judgement = is_possible(operations), check(operations, RegisterModel())
        verdicts[possible] += 1
        assert judgement.ok == possible, f"seed {seed}: possible is {possible}: {judgement}\n{text(operations)}"
    assert min(verdicts[True], verdicts[False]) > HISTORIES // 10, "nearly all histories have the same verdict"


@pytest.mark.parametrize("keys", [1, 2])
def test_the_checks_by_revision_agree_where_all_revisions_are_known(keys: int) -> None:
    """All keys are checked together, because they share one log. Versions are ignored: brute force has none."""
    shape = Shape(8, clients=4, keys=keys, kinds=("put", "get", "get", "compare_and_set", "delete", "transaction"))
    shape.unknown = 0
    verdicts: Counter[bool] = Counter()
    for seed in range(HISTORIES):
        operations = [op for op in small(f"{keys} keys {seed}", shape).operations if op.outcome != "unknown"]
        for operation in operations:
            operation.at = 0
        possible = is_possible(operations)
        report = check_revisions(operations)
        wrong = report.names - {"wrong version"}
        verdicts[possible] += 1
        assert (not wrong) == possible, f"seed {seed}: possible is {possible}: {report}\n{text(operations)}"
        judgement = check(operations, ConfigModel([f"k{number}" for number in range(keys)]))
        assert judgement.ok == possible, f"seed {seed}: possible is {possible}: {judgement}\n{text(operations)}"
    print(f"\n{keys} keys by revision: {dict(verdicts)}")
    assert min(verdicts[True], verdicts[False]) > HISTORIES // 10, "nearly all histories have the same verdict"


def test_the_checks_by_revision_never_reject_a_possible_history() -> None:
    verdicts: Counter[bool] = Counter()
    shape = SHAPES["unknown"]
    for seed in range(HISTORIES):
        operations = small(f"one way {seed}", shape).operations
        for operation in operations:
            operation.at = 0
            if operation.kind == DELETE and seed % 2:
                operation.revision = 0
        possible = is_possible(operations)
        report = check_revisions(operations)
        verdicts[report.ok] += 1
        wrong = report.names - {"wrong version"}
        assert not (possible and wrong), f"seed {seed}: a possible history was rejected: {report}\n{text(operations)}"
    assert min(verdicts[True], verdicts[False]) > HISTORIES // 10, "nearly all histories have the same verdict"


def test_the_search_agrees_on_conflicts_without_a_recorded_value() -> None:
    verdicts: Counter[bool] = Counter()
    shape = Shape(7, clients=4, keys=1, kinds=("put", "get", "compare_and_set"), unknown=0.3)
    for seed in range(HISTORIES):
        operations = small(f"silent conflicts {seed}", shape).operations
        for operation in [op for op in operations if op.outcome == CONFLICT][:1]:
            operation.found = UNSAID
        possible, judgement = is_possible(operations), check_config(operations)
        verdicts[possible] += 1
        assert judgement.ok == possible, f"seed {seed}: possible is {possible}: {judgement}\n{text(operations)}"
    assert min(verdicts[True], verdicts[False]) > HISTORIES // 10, "nearly all histories have the same verdict"


def test_small_histories_are_not_trivial() -> None:
    runs = [small(f"unknown {seed}", SHAPES["unknown"]).operations for seed in range(200)]
    beside = sum(
        one.invoked < other.invoked < one.returned for run in runs for one in run for other in run if one is not other
    )
    reads = sum(op.kind == GET and op.outcome == OK for run in runs for op in run)
    unknown = sum(op.kind in WRITES and op.outcome == "unknown" for run in runs for op in run)
    assert beside > 1000
    assert reads > 200
    assert unknown > 100
