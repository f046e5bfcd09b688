"""When a client of etcd logs in, and with which credentials."""

import math
import os
import threading

import pytest

from coord._backends.etcd import login as login_module
from coord._backends.etcd.address import parse
from coord._backends.etcd.login import RESEND_SECONDS, ROTATION_SECONDS, Login, LoginPending
from coord._concurrency.threads import awaited, is_awaited
from coord.errors import AuthenticationError, Unavailable


class Harness:
    """A login in virtual time, against a server that accepts `password`."""

    def __init__(self, address, monkeypatch):
        self.now, self.password, self.down, self.sent = 0.0, "secret", False, []
        monkeypatch.setattr(login_module, "clock", lambda: self.now)
        self.login = Login(parse(address), self.authenticate, self.sleep, longest_backoff=4.0)

    def sleep(self, seconds):
        self.now += max(0.0, seconds)

    def authenticate(self, password, attempt):
        self.sent.append(self.now)
        if self.down:
            raise LoginPending("down")
        if password != self.password:
            raise AuthenticationError("rejected")
        return f"token-{len(self.sent)}"

    def log_in_again(self):
        self.login.expire(self.login.token)
        return self.login.await_token(math.inf)


@pytest.fixture
def file(tmp_path):
    (tmp_path / "password").write_text("secret")
    return tmp_path / "password"


@pytest.fixture
def harness(file, monkeypatch):
    return Harness(f"etcd://app@127.0.0.1?password_file={file}", monkeypatch)


@pytest.mark.parametrize("down", [True, False], ids=["logins fail", "tokens are rejected"])
def test_consecutive_logins_back_off(harness, down):
    harness.down = down
    for _ in range(10):
        harness.log_in_again()
    assert harness.sent[0] == 0 and 2 <= harness.sent[-1] - harness.sent[-2] <= 4
    harness.now = 1000
    harness.log_in_again()
    harness.log_in_again()
    assert harness.sent[-1] <= 1000.1


def test_a_late_rejection_of_an_old_token_causes_no_login(harness):
    old, new = harness.log_in_again(), harness.log_in_again()
    harness.login.expire(old)
    assert harness.login.await_token(math.inf) == new != old


def test_a_rejected_password_file_is_retried_slowly_and_for_a_limited_time(harness):
    harness.log_in_again()
    harness.password = "rotated"
    assert [harness.log_in_again() for _ in range(5)] == [None] * 5 and len(harness.sent) == 2
    harness.now += RESEND_SECONDS
    assert harness.log_in_again() is None and len(harness.sent) == 3
    harness.now += ROTATION_SECONDS
    with pytest.raises(AuthenticationError):
        harness.log_in_again()


def test_a_password_file_that_never_worked_fails_immediately(harness):
    harness.password = "other"
    with pytest.raises(AuthenticationError):
        harness.log_in_again()


def test_a_rejected_inline_password_fails_immediately(monkeypatch):
    harness = Harness("etcd://app:secret@127.0.0.1", monkeypatch)
    harness.log_in_again()
    harness.password = "rotated"
    with pytest.raises(AuthenticationError):
        harness.log_in_again()


def test_a_password_file_is_followed_across_chdir_and_removal(file, monkeypatch):
    monkeypatch.chdir(file.parent)
    address = parse("etcd://app@127.0.0.1?password_file=password")
    monkeypatch.chdir("..")
    file.write_text("rotated")
    assert address.password == "rotated"
    file.unlink()
    assert address.password == "rotated" and "rotated" not in repr(address)


@pytest.mark.skipif(not os.path.isdir("/dev/fd"), reason="platform: Linux has /dev/fd only with /proc")
def test_a_password_from_a_pipe_is_read_once():
    source, sink = os.pipe()
    os.write(sink, b"secret\n")
    os.close(sink)
    with open(source, "rb"):
        address = parse(f"etcd://app@127.0.0.1?password_file=/dev/fd/{source}")
        assert address.password == "secret"


def test_a_worker_logs_in_itself_if_no_thread_can_be_started(harness, monkeypatch):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    with pytest.raises(Unavailable, match="Cannot start the thread"):
        harness.log_in_again()  # a user's call must return within its timeout
    with awaited():
        assert harness.log_in_again() == "token-1" and is_awaited()
