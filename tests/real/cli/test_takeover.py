"""Commands continue while the member moves to another worker."""

import signal
from contextlib import ExitStack
from itertools import islice
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import coord
from coord._backends.control import server
from coord._backends.control.errors import CommandError
from coord._backends.control.protocol import DONE, ConnectionClosed
from coord._backends.control.requests import ControlOperation
from coord._consensus.machine.history import ChangeHistory
from coord._consensus.storage import liveness
from coord.cli.connection import takeover
from coord.cli.connection.takeover import MemberConnection
from coord.cli.data import reading
from coord.cli.data.watch_events import watch_events
from support.command_line import Process, error_line, run
from support.rewording import reword_errors
from support.waiting import MAX_WAIT


class Application:
    """An application with one worker."""

    def __init__(self, path):
        self.path = str(path)
        self.start()

    def start(self):
        self.worker = coord.open("web", data_dir=self.path, registry=None).start()
        self.worker.wait_ready(MAX_WAIT)
        self.config = self.worker.config

    def reload(self):
        self.worker.stop()
        self.start()


@pytest.fixture
def app(workdir, monkeypatch):
    monkeypatch.setattr(takeover, "_TAKEOVER_SECONDS", MAX_WAIT)
    monkeypatch.setattr(takeover, "_RESTART_SECONDS", MAX_WAIT)
    application = Application(workdir / "d")
    yield application
    application.worker.stop()


@pytest.mark.parametrize("command", ["put k v", "status", "hash", "lock run x true"])
def test_a_command_waits_for_the_next_worker(app, monkeypatch, command):
    app.worker.stop()
    monkeypatch.setattr(takeover, "time", SimpleNamespace(sleep=lambda seconds: app.reload()))
    done = run(*command.split(), COORD_DATA_DIR=app.path)
    assert done.returncode == 0, done.stderr


def test_a_command_fails_if_no_worker_follows(app):
    app.worker.stop()
    assert "no member is listening" in error_line(1, "get", "--linearizable", "k", "--timeout", "0.1", "-d", app.path)


def test_requests_that_had_no_effect_are_repeated(app):
    with MemberConnection(app.path, None) as client:
        app.reload()
        client.call("put", key="k", value=1, revision=0, ttl=None)
        app.reload()
        assert client.rows("ls", prefix="k") == ["k"]


def test_a_listing_needs_the_quorum_of_the_next_member_too(app, monkeypatch):
    def confirm(*arguments):
        if app.worker is not first:
            raise CommandError("no quorum", 3)
        app.reload()

    first = app.worker
    monkeypatch.setattr(reading, "confirm", confirm)
    assert "no quorum" in error_line(3, "ls", "-d", app.path)


def test_a_write_whose_answer_was_lost_is_not_repeated(app, monkeypatch):
    send_frame = server.send_frame

    def drop_revision(connection, message):
        if message[0] == DONE and isinstance(message[1], int):
            raise ConnectionClosed
        send_frame(connection, message)

    monkeypatch.setattr(server, "send_frame", drop_revision)
    assert "Check whether it took effect" in error_line(1, "put", "k", "v", "-d", app.path)
    assert app.config.entry("k", linearizable=True).version == 1


def test_watch_prints_each_change_once(app):
    app.config["k/a"] = 0
    app.config["k/old"] = 0
    del app.config["k/old"]
    with ExitStack() as stack:
        watch = Process("watch", "k/", "-d", app.path)
        stack.callback(watch.end, signal.SIGKILL)
        watch.wait_for("k/a = 0")
        for value in (1, 2):
            watch.process.send_signal(signal.SIGSTOP)
            app.reload()
            del app.config["k/a"]
            app.config["k/a"] = value
            watch.process.send_signal(signal.SIGCONT)
            watch.wait_for(f"k/a = {value}")
    assert [line.split()[1] for line in watch.lines] == ["put", "delete", "put", "delete", "put"]


@pytest.mark.parametrize("initial", [True, False])
def test_watch_reports_the_difference_if_the_history_is_compacted(app, monkeypatch, initial):
    for key in ("k/same", "k/changed", "k/deleted"):
        first = app.config.put(key, 0)
    with MemberConnection(app.path, None) as client, client.another() as other:
        events = watch_events(client, "k/", None, initial, MAX_WAIT)
        every_change = watch_events(other, "k/", first, initial, MAX_WAIT)
        list(islice(events, 3 if initial else 0))
        app.reload()
        del app.config["k/deleted"]
        last = app.config.put("k/changed", 1)
        since = ChangeHistory.since
        monkeypatch.setattr(ChangeHistory, "since", lambda self, after: None if after < last else since(self, after))
        with monkeypatch.context() as patch:
            reword_errors(patch)
            changes = [(event["kind"], event["key"]) for event in islice(events, 2)]
        assert changes == [("put", "k/changed"), ("delete", "k/deleted")]
        app.config["k/new"] = 2
        assert next(events)["key"] == "k/new"
        with pytest.raises(CommandError, match="no longer available"):
            next(every_change)


def test_watch_sends_the_initial_keys_that_the_previous_member_did_not(app):
    app.config["k"] = 0
    with MemberConnection(app.path, None) as client:
        events = watch_events(client, "k", None, True, MAX_WAIT)
        app.reload()
        assert next(events)["key"] == "k"


def test_a_command_does_not_count_as_a_worker_that_can_take_over(workdir):
    with ExitStack() as stack:
        stack.callback(liveness.LivenessLock(str(workdir), "1").release)
        assert takeover.has_live_worker(str(workdir))
        stack.callback(liveness.LivenessLock(str(workdir), liveness.COMMAND + "1").release)
        assert not takeover.has_live_worker(str(workdir))


def test_an_unopenable_liveness_lock_does_not_count_as_held(workdir):
    (workdir / "file").touch()
    assert not liveness.is_locked(str(workdir / "file"), "1")


def fail_first_put(monkeypatch, fail):
    """Make the member call `fail` with its next `put` request, instead of running it."""
    run_operation = ControlOperation.run
    pending = {"put": fail}

    def intercept(self, request, arguments):
        pending.pop(self.name, lambda request: None)(request)
        return run_operation(self, request, arguments)

    monkeypatch.setattr(ControlOperation, "run", intercept)


@pytest.mark.parametrize(
    ("error", "is_repeated"),
    [
        (coord.ClosedError("reworded"), True),
        (coord.OutcomeUnknown("member 'a' has been stopped"), False),
        (coord.Conflict("comparison failed"), False),
    ],
)
def test_the_wording_does_not_decide_whether_a_write_is_repeated(app, monkeypatch, error, is_repeated):
    fail_first_put(monkeypatch, Mock(side_effect=error))
    assert (run("put", "k", "v", "--previous", "-d", app.path).returncode == 0) is is_repeated
    assert (app.config.entry("k", linearizable=True) is not None) is is_repeated


def test_a_swap_is_repeated_after_a_reworded_conflict(app, monkeypatch):
    reword_errors(monkeypatch)
    fail_first_put(monkeypatch, lambda request: app.config.put("k", "rival"))
    assert run("put", "k", "v", "--previous", "-d", app.path).stdout == '"rival"\n'


def test_a_truncated_answer_means_that_the_member_is_gone(app, monkeypatch):
    def truncate(request):
        request.connection.sendall(b"\0\0")
        raise ConnectionClosed

    reword_errors(monkeypatch)
    fail_first_put(monkeypatch, truncate)
    with MemberConnection(app.path, None) as client, pytest.raises(CommandError) as caught:
        client.call("put", MAX_WAIT, key="k", value=1, revision=None, ttl=None)
    assert takeover.is_member_gone(caught.value)
