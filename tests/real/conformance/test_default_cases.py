"""The default run spreads the tests over the kinds of entry point, and omits no kind from a file."""

import itertools
from collections import Counter

from real.conformance.default_cases import KINDS, surplus

NAMES = [kind[0] for kind in KINDS]


def kept(file, count, names=NAMES):
    cases = set(itertools.product([file], [f"test_{number}" for number in range(count)], names))
    return cases - surplus(cases)


def test_each_test_of_a_large_file_runs_on_from_env_and_two_other_kinds():
    cases = kept("test_large.py", 100)
    assert set(Counter(test for _, test, _ in cases).values()) == {3}
    uses = Counter(entry for _, _, entry in cases)
    assert uses["from_env"] == uses["aio-open"] == 100, "the README's command keeps its tests"
    assert all(uses[name] > 10 for name in NAMES)
    assert cases < kept("test_large.py", 101), "a new test moves no other"


def test_each_small_file_meets_every_kind():
    files = "test_small.py", "test_other.py"
    cases = set(itertools.product(files, ["test_0", "test_1"], NAMES))
    assert {(file, entry) for file, _, entry in cases - surplus(cases)} == set(itertools.product(files, NAMES))
