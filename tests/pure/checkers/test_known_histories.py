"""The checkers return the expected verdict for each hand-written history."""

import pytest

from coord.testing.linearizability import VIOLATION, check, check_config
from coord.testing.models import ConfigModel
from pure.checkers.known_histories import Case, cases
from support.checkers.revisions import check_revisions

CASES = cases()


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_the_revisions(case: Case) -> None:
    report = check_revisions(case.operations, case.changes, may_vanish=case.vanish.__contains__)
    if case.expect == "ok":
        assert report.ok, f"a correct history was rejected: {report}"
    else:
        assert report.names == {case.expect}, f"expected {case.expect}, got: {report}"
    assert report.checked == len(case.operations), "some operations were not checked"


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_the_search(case: Case) -> None:
    judgement = check_config(case.operations)
    assert judgement.verdict == case.search, f"expected {case.search}, got: {judgement}"
    if judgement.verdict == VIOLATION:
        assert judgement.stuck in judgement.window, "the window lacks the operation that cannot be ordered"
        again = check(judgement.window, ConfigModel(judgement.partition))
        assert again.verdict == VIOLATION, f"the reported window contains no violation: {judgement}"


def test_there_are_enough_distinct_cases() -> None:
    bad = [case for case in CASES if case.expect != "ok"]
    assert len({case.name for case in CASES}) == len(CASES), "two cases have one name"
    assert len(CASES) >= 120
    assert len(bad) >= 75
