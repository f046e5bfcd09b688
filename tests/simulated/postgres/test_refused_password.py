"""A running process sends a refused password rarely, but in time to keep its locks."""

from unittest import mock

import pytest

from coord._consensus.machine.cluster_clock import NANOSECONDS
from simulated.postgres.virtual_group import Group


@pytest.fixture
def group():
    with Group() as group:
        yield group


def lock_out(worker):
    """Change the password on the server, end the connection, and return a mock that counts the logins."""
    link = worker.link
    link.dial = mock.Mock(wraps=link.dial)
    link.accepted_password = "new"
    link.drop("the server has closed the connection")
    return link.dial


def test_an_idle_process_stays_below_the_limit_of_a_pooler(group):
    logins = lock_out(group.start())
    group.run(4)
    assert logins.call_count == 3
    group.run(146)
    assert logins.call_count <= 8


def test_a_holder_backs_off_too(group):
    worker = group.start()
    group.hold(worker, delay=10)
    logins = lock_out(worker)
    group.run(30)
    assert logins.call_count <= 8
    group.run(30)
    logins.reset_mock()
    group.run(150)
    assert logins.call_count == 5


@pytest.mark.parametrize("seconds", [1, 4, 100])
def test_a_new_password_is_sent_immediately(group, seconds):
    worker = group.start()
    lock_out(worker)
    group.run(seconds)
    worker.link.password = "new"
    group.until(lambda: worker.link.is_open, 0.3, "a login")


def test_a_new_password_gets_quick_retries_until_the_server_accepts_it(group):
    worker = group.start()
    lock_out(worker)
    group.run(100)
    worker.link.password = "newer"
    group.run(1)
    worker.link.accepted_password = "newer"
    group.until(lambda: worker.link.is_open, 2, "a login")


@pytest.mark.parametrize("loss", ["lease", "stopping", "grace"])
def test_a_holder_retries_before_each_loss(group, loss):
    worker = group.start()
    hold = group.hold(worker, delay=10)
    lease = hold.lease
    lock_out(worker)
    group.run(0.1)
    later = {"lease": 0, "stopping": hold.delay / NANOSECONDS / 2, "grace": worker.engine.options.session_grace}
    deadline = lease.valid_until + later[loss]
    while worker.clock() < deadline - 0.6:  # the worker's clock drifts
        group.run(0.05)
    worker.link.accepted_password = "old"
    group.run(0.4)
    assert hold.is_in_use and lease.is_valid(worker.clock())


@pytest.mark.parametrize("seconds", range(12, 42, 4))
def test_a_holder_returns_before_a_process_with_the_new_password_expires_it(group, seconds):
    holder = group.start()
    other = group.start()
    hold = group.hold(holder, delay=10)
    lock_out(holder)
    lock_out(other)
    group.run(seconds)
    holder.link.accepted_password = "old"
    other.link.password = "new"
    group.run(15)
    assert hold.is_in_use and hold.lease.is_valid(holder.clock())
