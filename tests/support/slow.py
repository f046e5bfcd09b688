"""Parameters for the variants of a test that only the full suite runs."""

from collections.abc import Sequence
from typing import Any

import pytest

from support.sample_sizes import histories


def slow(*values: Any) -> list[Any]:
    """Return each value as a parameter of a slow test. A tuple provides several arguments."""
    return [pytest.param(*(value if isinstance(value, tuple) else [value]), marks=pytest.mark.slow) for value in values]


def slow_after(count: int, values: Sequence[Any]) -> list[Any]:
    """Return `values` as parameters, of which only the first `count` run by default."""
    return [*values[:count], *slow(*values[count:])]


def seed_parameters(default: int, full: int) -> list[Any]:
    """Return `full` seeds, of which the first `default` run by default. `COORD_EXAMPLES` scales both numbers."""
    return slow_after(histories(default), range(histories(full)))
