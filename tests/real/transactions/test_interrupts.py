"""An interrupt that leaves psycopg in the middle of a call does not leave a prepared branch."""

import math
from unittest.mock import Mock

import pytest

from coord._extensions.transactions import ending
from coord._extensions.transactions.participants.postgresql_prepare import Prepared
from coord._extensions.transactions.participants.psycopg_drivers import _Psycopg, _Psycopg3
from real.transactions.cases import on, transact


@pytest.fixture(autouse=True)
def no_call_hangs():
    """Keep a pause of the machine from counting as a hanging database."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ending, "HANG_SECONDS", math.inf)
        yield


def interrupt_once(monkeypatch, owner, method, before):
    def interrupted(driver, *arguments):
        monkeypatch.undo()
        before(driver, *arguments)
        raise SystemExit

    monkeypatch.setattr(owner, method, interrupted)


@on("psycopg")
def test_an_interrupt_while_the_prepare_is_running(here, database, postgres, key, monkeypatch):
    def send(driver, *statements):
        driver.connection.pgconn.send_query("; ".join(statements).encode())

    interrupt_once(monkeypatch, _Psycopg3, "end", send)
    connection = database.open()
    with pytest.raises(SystemExit):
        transact(here, connection, key)
    transact(here, connection, f"{key}-next")
    assert postgres.prepared() == []


@on("psycopg", "psycopg2")
def test_an_interrupt_before_the_library_leaves_two_phase_mode(here, database, postgres, key, monkeypatch):
    interrupt_once(monkeypatch, _Psycopg, "_roll_back", lambda driver: None)
    with pytest.raises(SystemExit):
        transact(here, database.open(), key)
    assert postgres.prepared() == []


@on("psycopg", "psycopg2")
def test_a_hanging_prepare_ends_without_a_rollback_that_could_hang(here, database, postgres, key, monkeypatch):
    connection = database.open()
    rollback = Mock()
    with monkeypatch.context() as patch:
        patch.setattr(ending, "HANG_SECONDS", 0)
        patch.setattr(Prepared, "_prepare", Mock(side_effect=SystemExit))
        patch.setattr(Prepared, "tpc_rollback", rollback)
        with pytest.raises(SystemExit):
            transact(here, connection, key)
    rollback.assert_not_called()
    transact(here, connection, key)
    assert postgres.prepared() == []
