"""Histories of a correct group pass every check, and each injected anomaly is reported by name."""

import pytest

from coord.testing.linearizability import LINEARIZABLE, VIOLATION, check, check_config
from coord.testing.models import ConfigModel
from pure.checkers.generate import SPOILERS, Group, Shape, Spoiler, spoiled
from support.checkers.revisions import check_revisions
from support.sample_sizes import seeds

#: Workloads: default, without failures, highly concurrent, with unknown outcomes, and with responses that lack
#: revisions.
SHAPES = (
    Shape(),
    Shape(unknown=0, failed=0),
    Shape(operations=120, clients=8, keys=2, takes=2),
    Shape(operations=60, unknown=0.15, failed=0.1),
    Shape(operations=80, silent=0.5),
    Shape(operations=60, clients=3, keys=1, kinds=("put", "get", "delete", "compare_and_set"), silent=0.3, unknown=0.1),
)


@pytest.mark.parametrize("shape", SHAPES, ids=range(len(SHAPES)))
def test_good_histories_pass(shape: Shape) -> None:
    for seed in seeds(5):
        check_good(seed, shape)


def check_good(seed: int, shape: Shape) -> None:
    run = Group(seed, shape).run()
    for changes in (None, run.changes):
        report = check_revisions(run.operations, changes)
        assert report.ok, f"with{'' if changes else 'out'} the log: {report}"
        assert report.checked == shape.operations
    judgement = check_config(run.operations)
    assert judgement.verdict == LINEARIZABLE, str(judgement)


@pytest.mark.parametrize("spoiler", SPOILERS, ids=lambda spoiler: spoiler.spoil.__name__)
def test_bad_histories_fail_by_name(spoiler: Spoiler) -> None:
    for seed in seeds(2):
        check_bad(seed, spoiler)


def check_bad(seed: int, spoiler: Spoiler) -> None:
    run = spoiled(seed, spoiler, Shape(operations=100, unknown=0.05))
    assert run is not None, "no run had a suitable operation for the anomaly"
    report = check_revisions(run.operations, run.changes)
    assert spoiler.anomaly in report.names, f"expected {spoiler.anomaly}, got: {report}"


@pytest.mark.parametrize("spoiler", [one for one in SPOILERS if not one.log], ids=lambda one: one.spoil.__name__)
def test_bad_histories_fail_without_the_log(spoiler: Spoiler) -> None:
    for seed in seeds(2):
        check_bad_without_the_log(seed, spoiler)


def check_bad_without_the_log(seed: int, spoiler: Spoiler) -> None:
    run = spoiled(seed, spoiler, Shape(operations=100, unknown=0))
    assert run is not None, "no run had a suitable operation for the anomaly"
    report = check_revisions(run.operations)
    assert spoiler.anomaly in report.names, f"expected {spoiler.anomaly}, got: {report}"
    if spoiler.search:
        judgement = check_config(run.operations)
        assert judgement.verdict == VIOLATION, f"the search missed {spoiler.anomaly}: {judgement}"
        again = check(judgement.window, ConfigModel(judgement.partition))
        assert again.verdict == VIOLATION, f"the reported window contains no violation: {judgement}"
        assert len(judgement.window) < len(run.operations), "the reported window is the whole history"
