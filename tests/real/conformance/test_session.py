"""The session of a coordinator."""

from __future__ import annotations

from queue import SimpleQueue

from node.group import PATIENCE, until


def test_a_lost_session_takes_its_keys_and_is_replaced(here, other, lose_session):
    here.config.put("k", 1, ephemeral=True)
    first = here.session.id
    assert other.config.entry("k", linearizable=True).session == first
    lose_session(here)
    assert other.config.get("k", linearizable=True) is None
    until(lambda: here.session.state == "VALID", "a new session")
    assert here.session.id != first


def test_on_change_reports_the_loss_of_the_session(here, fork, lose_session):
    states = SimpleQueue()
    assert here.session.on_change(states.put) == states.put
    fork()
    lose_session(here)
    until(lambda: states.get(timeout=PATIENCE) == "EXPIRED")
    until(lambda: states.get(timeout=PATIENCE) == "VALID")
    here.stop()
