"""The virtual-time tests of `coord.testing.Group`, repeated in real time with threads."""

from __future__ import annotations

import pytest

from simulated.testing import test_group
from simulated.testing.test_group import group, make  # noqa: F401  # fixtures


@pytest.fixture
def virtual() -> bool:
    return False


class TestGroupWithThreads(test_group.TestGroup):
    pass
