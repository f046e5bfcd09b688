"""The group in virtual time that most of these tests use."""

from collections.abc import Iterator

import pytest

from coord.testing import Group
from simulated.other_systems.harness import MachineHarness, settle


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(virtual=True, seed=5) as group:
        settle(group)
        yield group


@pytest.fixture
def harness() -> MachineHarness:
    """Two members, a and b, with sessions 1 and 2."""
    harness = MachineHarness()
    harness.open(1, "a")
    harness.open(2, "b")
    return harness
