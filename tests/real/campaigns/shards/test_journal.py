"""The checkers of the shard scenarios detect each kind of violation."""

import pytest

from real.campaigns.shards.journal import Run, check, gaps

FIRST = Run(pid=1, item=0, token=5, layout=16, started=1.0, held_until=2.0, ended=2.0)


@pytest.mark.parametrize(
    ("second", "message"),
    [
        (Run(pid=2, item=0, token=6, layout=16, started=1.5), "two owners"),
        (Run(pid=2, item=0, token=5, layout=16, started=3.0), "did not rise"),
        (Run(pid=2, item=20, token=6, layout=32, started=1.5), "two layouts"),
    ],
)
def test_a_violation_is_found(second: Run, message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        check([second, FIRST])


def test_a_handover_passes_and_its_gap_is_measured() -> None:
    runs = [FIRST, Run(pid=2, item=0, token=6, layout=32, started=2.5)]
    check(runs)
    assert gaps(runs, since=2.0) == [0.5]
    assert gaps(runs, since=3.0) == []
