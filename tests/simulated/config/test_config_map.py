"""Config map updates that compete with other writers."""

from functools import partial
from unittest.mock import Mock

import pytest

import coord
from coord._features.config import config_map, listings
from coord._features.locks.lock import Acquisition
from coord.testing import Group

pytestmark = pytest.mark.quick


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


def test_a_contested_update_succeeds_although_its_lock_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    acquire = Mock(side_effect=coord.QueueFull("The queue is full."))
    monkeypatch.setattr(Acquisition, "steps", acquire)
    with Group(members=1, virtual=True) as group:
        config = group.leader().config

        def add_ten(value: int) -> int:
            if value < 3:
                config["k"] = value + 1
            return value + 10

        config["k"] = 0
        assert config.update("k", add_ten) == config["k"] == 13
        assert acquire.called


def test_updates_of_many_contested_keys_succeed_with_bounded_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(config_map, "_CONTESTED_KEYS_MAX", 3)
    with Group(members=1, virtual=True) as group:
        config = group.leader().config

        def add_ten(key: str, value: int) -> int:
            if value == 0:
                config[key] = 1
            return value + 10

        for key in "abcdefg":
            config[key] = 0
            assert config.update(key, partial(add_ten, key)) == 11
            assert len(config._contested) <= 3


def test_pop_returns_a_value_that_was_written_after_its_read(monkeypatch: pytest.MonkeyPatch) -> None:
    with Group(members=1, virtual=True) as group:
        config = group.leader().config
        config["k"] = "old"
        delete = config_map.ConfigMap.delete

        def overwrite_first(*arguments, **options) -> bool:
            monkeypatch.setattr(config_map.ConfigMap, "delete", delete)
            config["k"] = "new"
            return delete(*arguments, **options)

        monkeypatch.setattr(config_map.ConfigMap, "delete", overwrite_first)
        assert config.pop("k") == "new"
        assert "k" not in config


def test_a_long_listing_is_complete_and_yields_the_gil(monkeypatch: pytest.MonkeyPatch) -> None:
    yield_gil = Mock()
    monkeypatch.setattr(listings, "STRIDE", 2)
    monkeypatch.setattr(listings, "yield_gil", yield_gil)
    with Group(members=1, virtual=True) as group:
        config = group.leader().config
        for key in "edcba":
            config[key] = 0
        assert [entry.key for entry in config.entries()] == list("abcde")
    assert yield_gil.call_count == 2
