"""The cause that a process reports while it can log in, but a lock on the tables blocks its requests."""

import pytest

from coord._backends.postgres.link import Read
from simulated.postgres.virtual_group import Group

TIMEOUT = "canceling statement due to lock timeout"
BLOCKED = {
    "everything": lambda request: True,
    "writes": lambda request: isinstance(request, Read) and request.body,
}


@pytest.fixture
def group():
    with Group() as group:
        yield group


def lock_tables(group, link, monkeypatch, is_blocked):
    send = link.send

    def send_or_time_out(request):
        if is_blocked(request):
            group.database.timeline.after(2, link.drop, TIMEOUT)
        else:
            send(request)

    monkeypatch.setattr(link, "send", send_or_time_out)


@pytest.mark.parametrize("blocked", BLOCKED)
def test_the_servers_error_is_reported_until_the_lock_is_gone(group, monkeypatch, blocked):
    worker = group.start()
    lock_tables(group, worker.link, monkeypatch, BLOCKED[blocked])
    worker.put("key")
    group.until(lambda: not worker.link.is_open, 10, "the first timeout")
    for _ in range(300):
        group.run(0.05)
        assert worker.engine.problem == TIMEOUT
    monkeypatch.undo()
    group.until(lambda: not worker.engine.problem, 10, "the recovery")


def test_a_login_disproves_the_error_of_an_earlier_login(group, monkeypatch):
    worker = group.start()
    link = worker.link
    link.accepted_password = "new"
    link.drop("the server has closed the connection")
    group.until(lambda: worker.engine.problem == "wrong password", 10, "a refused login")
    lock_tables(group, link, monkeypatch, BLOCKED["everything"])
    link.password = "new"
    group.until(lambda: link.is_open, 10, "a login")
    assert "has accepted the login, but has not responded" in worker.engine.problem
