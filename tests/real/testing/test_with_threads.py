"""The virtual-time tests of `coord.testing.Group`, repeated in real time with threads."""

import pytest

from simulated.testing.group_cases import GroupCases, group, make  # noqa: F401  # fixtures


@pytest.fixture
def virtual() -> bool:
    return False


class TestGroupWithThreads(GroupCases):
    pass
