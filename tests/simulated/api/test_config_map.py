"""Deadlines of config map calls."""

from __future__ import annotations

import pytest

import coord
from coord.testing import Group


def test_an_update_that_always_conflicts_ends_at_its_deadline() -> None:
    with Group(members=1, virtual=True) as group:
        config = group.leader().config

        def beaten(value: int) -> int:
            config["k"] = value + 1
            if value == 3:
                group.run(5.0)
            return -1

        config["k"] = 0
        with pytest.raises(coord.Unavailable, match="other writers kept changing it"):
            config.update("k", beaten, timeout=5.0)
        assert config["k"] == 4
