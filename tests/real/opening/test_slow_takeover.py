"""A takeover may exceed its time limit while it loads the data. It retries an address that is in use only briefly."""

import errno
import threading
import time

import pytest

import coord
from coord._backends import helper, host
from coord._backends.member import MemberBackend
from coord._client import loop
from coord._consensus.machine.state_machine import Machine
from coord._member.replica import Replica
from coord._platform import spawn
from support.waiting import MAX_WAIT, until

LIMIT = 0.2


@pytest.fixture
def workers(opened, monkeypatch):
    """Return the worker that runs the member, and the worker that will take it over."""
    first = opened(mode="thread")
    second = opened(mode="thread")
    for number in range(20):
        first.config["count"] = number
    monkeypatch.setattr(host, "_START_SECONDS", LIMIT)
    monkeypatch.setattr(loop, "RESPONSE_SECONDS", LIMIT)
    return first, second


def test_a_slow_replay_completes(workers, monkeypatch):
    first, second = workers
    apply = Machine.apply

    def apply_slowly(*arguments):
        time.sleep(LIMIT / 4)
        return apply(*arguments)

    monkeypatch.setattr(Machine, "apply", apply_slowly)
    first.stop()
    until(lambda: second._backend._host.member, "the takeover")
    assert second.config.get("count", linearizable=True) == 19


def test_a_slow_read_of_the_log_is_not_repeated(workers, monkeypatch, caplog):
    first, second = workers
    build = MemberBackend._build

    def build_slowly(*arguments):
        until(lambda: "is still starting" in caplog.text or "failed to start" in caplog.text, "the time limit")
        return build(*arguments)

    monkeypatch.setattr(MemberBackend, "_build", build_slowly)
    first.stop()
    assert second.config.get("count", linearizable=True) == 19
    assert "Its disk may be slow" not in caplog.text


def test_a_stop_ends_the_wait(workers, monkeypatch, caplog):
    first, second = workers
    resume = threading.Event()

    def hang(*arguments):
        resume.wait(2 * MAX_WAIT)
        raise OSError(errno.EIO, "the disk has failed")

    monkeypatch.setattr(MemberBackend, "_build", hang)
    first.stop()
    try:
        until(lambda: "is still starting" in caplog.text, "the warning")
        member = second._backend._host.running
        second.stop(0)
        until(lambda: member._caller.loop is None or member._caller.loop._closed, "the end of the wait")
    finally:
        resume.set()
    second._backend._host._thread.join(MAX_WAIT)


def test_the_wait_for_the_first_write_continues_while_entries_are_applied(workers, monkeypatch, caplog):
    first, second = workers
    when = loop.Loop.when

    def time_out_after_progress(self, condition, deadline):
        if threading.current_thread() is not second._backend._host._thread:
            return when(self, condition, deadline)
        monkeypatch.setattr(
            loop.Loop, "when", lambda self, condition, _: when(self, condition, self.clock() + MAX_WAIT)
        )
        second.config["count"] = 20
        return None

    monkeypatch.setattr(loop.Loop, "when", time_out_after_progress)
    first.stop()
    until(lambda: second._backend._host.member, "the takeover")
    assert "failed to start" not in caplog.text


def test_a_takeover_without_progress_is_abandoned(workers, monkeypatch, caplog):
    first, second = workers
    with monkeypatch.context() as patch:
        patch.setattr(Replica, "session_open", False)
        first.stop(0)
        until(lambda: "Its first write has not completed" in caplog.text, "the failure")
        monkeypatch.setattr(host, "_START_SECONDS", MAX_WAIT)
    assert second.config.get("count", linearizable=True) == 19


SLOW_HELPER = """\
import time
from coord._backends.member import MemberBackend
build = MemberBackend._build
MemberBackend._build = lambda *arguments: time.sleep(1) or build(*arguments)
start_alone = MemberBackend._start_alone
MemberBackend._start_alone = lambda self, loop, timeout: start_alone(self, loop, 60)
os._exit(main("""


def test_a_slow_takeover_in_a_helper_process_completes(opened, monkeypatch):
    first = opened(mode="thread")
    second = opened(mode="process")
    start = helper.Helper.start
    monkeypatch.setattr(host, "_LOAD_SECONDS", MAX_WAIT)
    monkeypatch.setattr(spawn, "_PROGRAM", spawn._PROGRAM.replace("os._exit(main(", SLOW_HELPER))
    monkeypatch.setattr(helper.Helper, "start", lambda self, timeout: start(self, LIMIT))
    first.stop()
    assert isinstance(until(lambda: second._backend._host.member, "the takeover"), helper.Helper)


@pytest.mark.parametrize("number", [errno.EADDRINUSE, errno.EEXIST])
def test_the_attempts_of_other_workers_do_not_prolong_quick_retries(directory, monkeypatch, number):
    refused = coord.ConfigurationError("the address is taken")
    refused.__cause__ = OSError(number, "taken", str(directory))
    locked = coord.IdentityError("the directory is locked")
    locked.__cause__ = BlockingIOError()
    now = 0.0
    monkeypatch.setattr(host, "clock", lambda: now)
    monkeypatch.setattr(host, "is_locked", lambda path: True)
    worker = host.Host(None, str(directory), host.attach_address(str(directory)), None, None)
    for _takeover in range(2):
        assert worker._is_transient(refused)
        now += host._DYING_SECONDS
        assert not worker._attempt(0.0)
        assert worker._is_transient(locked)
        assert not worker._is_transient(refused)
        worker.attached(True)
        worker.attached(False)
