"""Helpers for the tests of inline calls, which a client sends from the caller's thread."""

import threading
from contextlib import contextmanager

from coord._client.remote import engine as remote
from coord._consensus.wire.version import NEWEST
from coord._features.calls import inline_caller
from coord.transports import inline_connection
from support.waiting import MAX_WAIT, until


def inline_client(three, monkeypatch):
    """Return a client of a follower. Its timeouts are long, so that calls stay inline on a slow machine."""
    monkeypatch.setattr(inline_caller, "MAX_WAIT_SECONDS", MAX_WAIT)
    monkeypatch.setattr(remote, "_INLINE_CALL_SECONDS", 3 * MAX_WAIT)
    monkeypatch.setattr(inline_connection, "REDIAL_SECONDS", 0.0)
    member = three.followers()[0]
    until(lambda: engine(member).core.membership.protocol == NEWEST, "the newest cluster protocol version")
    return three.client(addresses=three.peers[member.name])


def engine(coordinator):
    return coordinator._caller.running_loop().engine


@contextmanager
def blocked_loop(coordinator):
    """Block the coordinator's background thread. This uses a timer, because lock calls wait for posted functions.

    The thread resumes after a deadline, so that a call that wrongly waits for it fails the test instead of hanging.
    """
    arrived = threading.Event()
    go_on = threading.Event()
    expired = threading.Event()

    def block():
        arrived.set()
        if not go_on.wait(3 * MAX_WAIT):
            expired.set()

    coordinator._caller.running_loop().later(0, block)
    assert arrived.wait(MAX_WAIT)
    try:
        yield
    finally:
        go_on.set()
    assert not expired.is_set(), "a call waited for the blocked background thread"


def assert_nothing_is_left(client):
    remote = engine(client)
    locks = remote.machine.locks
    client._caller.running_loop().wake()
    until(lambda: not (remote.requests or remote.numbering or locks._held or locks._waiting), "the cleanup")
    assert not client.lock("l").locked()
