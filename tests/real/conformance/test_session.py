"""The session of a coordinator."""

import contextlib
import threading
from queue import SimpleQueue

import pytest

import coord
from support.node_group import QUICK
from support.waiting import MAX_WAIT, until

COVERS = (coord.Session,)


def await_state(states, wanted):
    until(lambda: states.get(timeout=MAX_WAIT) == wanted, wanted)


def test_a_session_is_valid_and_its_own(here, other):
    session = here.session
    assert (session.VALID, session.JEOPARDY, session.SUSPENDED) == ("VALID", "JEOPARDY", "SUSPENDED")
    until(lambda: session.state == session.VALID, "a valid session")
    assert 0 < session.remaining() <= here.options.session_ttl
    assert 0 < session.id < 2**64 and session.id != other.session.id
    assert "VALID" in repr(session)


@pytest.mark.smoke
def test_a_lost_session_is_replaced_and_its_ephemeral_keys_are_deleted(here, other, lose_session):
    here.config.put("k", 1, ephemeral=True)
    first = here.session.id
    assert other.config.entry("k", linearizable=True).session == first
    lose_session(here)
    assert other.config.get("k", linearizable=True) is None
    here.config["k"] = 2
    until(lambda: here.session.state == "VALID", "a new session")
    assert here.session.id != first


def test_on_change_reports_the_loss_of_the_session(here, fork, lose_session, caplog):
    states = SimpleQueue()

    @here.session.on_change
    def record(state):
        states.put(state)
        raise ValueError("callbacks may raise")

    assert callable(record)
    fork()
    lose_session(here)
    await_state(states, here.session.EXPIRED)
    await_state(states, "VALID")
    until(lambda: "callbacks may raise" in caplog.text, "the log record")
    here.stop()


def test_a_callback_may_be_registered_before_the_start(create, fork):
    here, states = create(), SimpleQueue()
    here.session.on_change(states.put)
    fork()
    with here:
        here.config.put("k", 1, ephemeral=True)
    await_state(states, "EXPIRED")


def test_on_change_takes_a_function(here):
    with pytest.raises(TypeError):
        here.session.on_change(5)


def test_a_missed_beat_ends_the_session(create):
    with create(QUICK) as here:
        for within in (0, -1, float("nan"), "1"):
            with pytest.raises(ValueError, match="within"):
                here.session.beat(within)
        here.config.put("k", 1, ephemeral=True)
        first = here.session.id
        here.session.beat(0.01)

        def has_ended():
            with contextlib.suppress(coord.OutcomeUnknown):  # the session may end during the write
                here.config.put("status", "busy", timeout=MAX_WAIT)  # which must not count as a heartbeat
            return here.session.id != first

        until(has_ended, "the end of the session")
        here.session.beat(float("inf"))
        assert here.config.get("k", linearizable=True) is None


@pytest.mark.not_on("from_env", "connect", "cache", "etcd", "postgres", "pgbouncer")
def test_a_health_check_that_fails_raises_or_hangs_ends_the_session(entry, create, fork):
    hangs, over = threading.Event(), threading.Event()

    def raises():
        raise RuntimeError("out of order")

    def hanging():
        hangs.set()
        return over.wait(MAX_WAIT)

    checks = [lambda: True]
    with create(QUICK, healthcheck=lambda: checks[-1]()) as here:
        fork()
        for check in (lambda: False, raises, hanging) if entry.name == "single" else (hanging,):
            checks.append(lambda: True)
            session = until(lambda: here.session.state == "VALID" and here.session.id, "a valid session")
            checks.append(check)
            until(lambda session=session: here.session.id != session, "the end of the session")
        assert hangs.wait(MAX_WAIT)
        over.set()
