"""An interrupt that leaves psycopg in the middle of a call does not leave a prepared branch."""

from __future__ import annotations

import pytest

from coord._features.transactions.participants.psycopg_drivers import _Psycopg, _Psycopg3
from real.transactions.cases import on, transact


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
