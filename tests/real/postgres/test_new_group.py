"""A misspelled group name creates a second group, so the worker that creates a group beside others warns."""

from unittest.mock import Mock

import pytest

import coord
from coord._backends.postgres.backend import PostgresBackend
from coord._logs import logs
from support.waiting import MAX_WAIT


def warnings(caplog):
    logs.flush(MAX_WAIT)
    return [message for message in caplog.messages if "Created the group" in message]


def test_only_the_worker_that_creates_a_further_group_warns(connect, postgres, caplog):
    url = f"postgresql://app@127.0.0.1:{postgres.port}/two"  # no other test of this module uses this database
    connect(url, group="orders").stop()
    assert not warnings(caplog)
    connect(url, group="ordres").stop()
    for name in ("orders", "ordres"):
        connect(url, group=name)
    (warning,) = warnings(caplog)
    assert "'ordres' in PostgreSQL" in warning
    assert "Other groups: 'orders'. This is expected for a new application." in warning


@pytest.mark.parametrize("error", [coord.Unavailable("too many connections"), OSError("too many open files")])
def test_a_worker_starts_even_if_it_cannot_list_the_groups(error, connect, monkeypatch, caplog):
    monkeypatch.setattr(PostgresBackend, "groups", Mock(side_effect=error))
    connect().config.put("k", 1, timeout=MAX_WAIT)
    assert not warnings(caplog)
