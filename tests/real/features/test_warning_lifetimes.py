"""How long each warning that is logged only once stays silent: for a process, a coordinator, a run or an object."""

import os
import subprocess
import sys
from types import SimpleNamespace
from unittest import mock

import pytest

import coord
from coord._client.stop_state import StopPhase
from coord._extensions.jobs.presence import Announcer
from coord._extensions.transactions import recovery
from coord._features.calls.local_view import LocalView
from coord._lifecycle.lifecycle import Lifecycle, State
from coord._logs import logs
from coord._member.optional import optional
from coord._process import uwsgi
from coord.aio import jobs as async_jobs
from coord.metrics import export, shared
from coord.transports import descriptor_limit
from support.checkout import search_path
from support.node_group import STEADY
from support.waiting import MAX_WAIT


@pytest.fixture
def logged(caplog, monkeypatch):
    """A function that returns the logger of each message that contains a text, and then forgets all messages."""

    def logged(text):
        logs.flush(MAX_WAIT)
        names = [record.name for record in caplog.records if text in record.getMessage()]
        caplog.clear()
        return names

    monkeypatch.setattr(logs, "REPEAT_SECONDS", 0)  # the rate limit would hide a repeated warning
    logged("")  # an earlier test may have queued a warning
    return logged


@pytest.fixture
def here(tmp_path):
    with coord.open(data_dir=tmp_path, registry=None, options=STEADY, mode="thread") as here:
        yield here


PROCESS_WIDE = """
import logging, os
from coord._extensions.transactions.participants import postgresql_marker
from coord._features.usage import misuse
from coord._logs import logs
from coord.contrib.django import _connections
from coord.metrics import export, multiprocess

def warn(*keys):
    for key in keys:
        misuse.warn(key, key)
        postgresql_marker._warn_of_several_tables(key)
        _connections._warn_once(key)
        export.warn_once(key)
        multiprocess._warn_once(key, "remedy")
    logs.flush(60)

logging.basicConfig(format="%(name)s")
warn("first", "first")
if not os.fork():
    warn("first", "second")
    os._exit(0)
os.wait()
"""


def test_a_warning_of_the_process_is_logged_once_for_each_cause_and_a_child_does_not_repeat_it():
    pytest.importorskip("django")
    command = [sys.executable, "-W", "ignore", "-c", PROCESS_WIDE]
    environment = {**os.environ, "PYTHONPATH": search_path()}
    done = subprocess.run(command, env=environment, capture_output=True, text=True)
    by_cause = ["coord.usage", "coord.transactions", "coord.host", "coord.host", "coord.metrics"]
    assert sorted(done.stderr.split()) == sorted([*by_cause, *by_cause]), done.stderr


def test_a_warning_of_a_coordinator_is_not_repeated_after_a_restart(here, logged):
    def cause(here):
        here.locked("once:a")(lambda: None)

    text = "is reserved"
    cause(here)
    assert logged(text) == ["coord.locks"]
    here.stop()
    here.start()
    cause(here)
    assert logged(text) == []
    with coord.Node(registry=None, options=STEADY) as other:
        cause(other)
    assert logged(text) == ["coord.locks"]


def test_a_skipped_call_is_logged_again_after_a_restart(here, logged, caplog):
    caplog.set_level("INFO", "coord.jobs")
    job = here.once("job", key="k")(lambda: 1)
    assert [job(), job(), job()] == [1, None, None]
    assert logged("did not run") == ["coord.jobs"]
    here.stop()
    here.start()
    assert [job(), job()] == [None, None]
    assert logged("did not run") == ["coord.jobs"]


def test_a_hook_that_returns_early_is_logged_again_after_a_fork_but_not_after_a_restart(here, logged):
    election = here.election("mailer")
    election.on_elected(id)
    candidate = election._candidate
    candidate._on_returned(mock.Mock())
    assert logged("returned while") == ["coord.locks"]
    for forked in (False, True):
        candidate._carry_over(forked)
        candidate._on_returned(mock.Mock())
        assert len(logged("returned while")) == forked


def denied_announcement():
    caller = mock.Mock(options=STEADY, stop_phase=StopPhase.RUNNING)
    announcer = Announcer(caller, mock.Mock(clock=lambda: 0.0), dict, lambda: None)
    return lambda: announcer._on_error(coord.AuthenticationError("denied"), 0)


def read_of_an_empty_copy():
    class View(LocalView):
        copy = mock.Mock(**{"freshness.is_blank": True, "status.is_loading.return_value": False})

    return View(mock.Mock(), mock.Mock())._await_data


def fork_of_the_master():
    lifecycle = Lifecycle(mock.Mock())
    lifecycle.state = State.RUNNING
    return mock.patch.object(uwsgi, "is_master", mock.Mock(return_value=True))(lifecycle._leave_uwsgi_master)


def blocking_call_of_an_async_method():
    controls = SimpleNamespace(methods=lambda: {"pause": print})
    method = async_jobs.async_methods(mock.Mock(), controls, "report")["pause"]
    return mock.patch.object(async_jobs, "is_inside_work", mock.Mock(return_value=True))(lambda: method().close())


@pytest.mark.parametrize(
    ("new_cause", "text", "logger"),
    [
        (denied_announcement, "runs schedules", "coord.jobs"),
        (read_of_an_empty_copy, "this member has no data", "coord.config"),
        (fork_of_the_master, "keeps running in uWSGI's master", "coord.host"),
        (blocking_call_of_an_async_method, "returns a coroutine", "coord.jobs"),
    ],
)
def test_a_warning_of_an_object_is_logged_once_for_each_object(logged, new_cause, text, logger):
    for cause in (new_cause(), new_cause()):
        cause()
        cause()
        assert logged(text) == [logger]


def test_a_failed_report_is_logged_once_for_each_function_and_type_of_exception(logged):
    def fail(error):
        raise error

    for report in (optional(fail), optional(fail)):
        for error in (KeyError(1), KeyError(2), ValueError()):
            report(error)
        assert logged("A health report failed") == ["coord.host"] * 2


def test_a_transaction_with_an_unknown_outcome_is_logged_again_if_it_reappears(logged, monkeypatch):
    monkeypatch.setattr(recovery, "TransactionRecords", mock.MagicMock())
    runner = recovery.RecoveryRunner(mock.Mock(), mock.Mock(), mock.Mock(), lambda branch, prepared: prepared)
    monkeypatch.setattr(runner, "_find_due", lambda *arguments: [])
    for prepared, warnings in ((["a"], 1), (["a", "b"], 1), (["b"], 0), (["a", "b"], 1)):
        runner._sweep(mock.Mock(**{"prepared.return_value": prepared}))
        assert len(logged("is unknown")) == warnings


def test_low_file_descriptors_are_logged_again_only_after_usage_has_fallen(logged, monkeypatch):
    monkeypatch.setattr(descriptor_limit, "descriptor_limit", lambda: 100)
    warning = descriptor_limit.LowDescriptorWarning()
    for used, warnings in ((99, 1), (99, 0), (1, 0), (99, 1)):
        monkeypatch.setattr(descriptor_limit, "_in_use", mock.Mock(return_value=used))
        warning.check()
        assert len(logged("running out of file descriptors")) == warnings


def test_a_failed_write_of_metrics_is_logged_again_only_after_a_success(tmp_path, logged, monkeypatch):
    for name in ("start_thread", "PerNameTotals", "_publishers", "_flush_at_exit"):
        monkeypatch.setattr(shared, name, mock.Mock())
    monkeypatch.setattr(shared, "_THREAD_SECONDS", 0)
    publisher = shared.Publisher(str(tmp_path), mock.Mock(), member=True)
    publisher.file = mock.Mock(is_deleted=lambda: False)
    publisher._content = mock.Mock()
    for error, warnings in ((OSError, 1), (OSError, 0), (None, 0), (OSError, 1)):
        publisher._write = mock.Mock(side_effect=error)
        publisher._publish()
        assert len(logged("Cannot write metrics")) == warnings


@pytest.mark.parametrize(("failures", "messages"), [(1, 0), (20, 2)])
def test_a_busy_metrics_port_is_logged_once_and_so_is_its_opening(logged, caplog, monkeypatch, failures, messages):
    caplog.set_level("INFO", "coord.host")
    monkeypatch.setattr(export, "_serve", mock.Mock(side_effect=[*[coord.ConfigurationError("busy")] * failures, None]))
    port = export._RetriedPort(mock.Mock(numeric=True), mock.Mock(), mock.Mock(), mock.Mock(), None)
    for _ in range(failures + 2):
        port.listen()
    assert logged("metrics and health checks") == ["coord.host"] * messages
