"""Parameters for the variants of a test that only the full suite runs."""

from collections.abc import Collection, Sequence
from typing import Any

import pytest

from support.sample_sizes import histories


def slow(*values: Any) -> list[Any]:
    """Return each value as a parameter of a slow test. A tuple provides several arguments."""
    return [pytest.param(*(value if isinstance(value, tuple) else [value]), marks=pytest.mark.slow) for value in values]


def slow_after(count: int, values: Sequence[Any]) -> list[Any]:
    """Return `values` as parameters, of which only the first `count` run by default."""
    return [*values[:count], *slow(*values[count:])]


def slow_except(default: Collection[Any], values: Collection[Any]) -> list[Any]:
    """Return `values` as parameters, in their order. Only those in `default` run by default."""
    assert all(value in values for value in default), f"{default} is not a subset of {list(values)}"
    return [value if value in default else slow(value)[0] for value in values]


def seed_parameters(default: int, full: int) -> list[Any]:
    """Return `full` seeds, of which the first `default` run by default. `COORD_EXAMPLES` scales both numbers."""
    return slow_after(histories(default), range(histories(full)))
