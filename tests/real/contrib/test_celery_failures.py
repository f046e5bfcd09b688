"""The Celery plugin after failed writes, with damaged records and with wrong arguments."""

import dataclasses
import itertools
from contextlib import closing
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest import mock

import pytest

import coord
from coord._features.calls.caller import caller_of
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until

celery = pytest.importorskip("celery")

from celery.utils.dispatch import Signal  # noqa: E402

from coord.contrib import celery as plugin  # noqa: E402

START, HOUR, MINUTE = datetime(2026, 1, 5, tzinfo=UTC), timedelta(hours=1), timedelta(minutes=1)
HOURLY = {"task": "task", "schedule": HOUR}
KEY = "celery-beat/jobs/hourly"
OPTIONS = dataclasses.replace(STEADY, default_timeout=MAX_WAIT)


class Beat(plugin.LeaderScheduler):
    """A leading scheduler on a simulated clock, which records the name and the hour of each task that it sends."""

    def __init__(self, here, **entries):
        self.hour, self.sent = 0, []
        app = celery.Celery("jobs", broker="memory://", set_as_current=False)
        app.now = lambda: START + self.hour * HOUR
        app.conf.update(coordinator=here, result_expires=None, beat_schedule=entries)
        super().__init__(app)
        until(lambda: self._leadership, "beat leads")

    def apply_async(self, entry, **options):
        self.sent.append((entry.name, self.hour))

    def tick_at(self, *hours):
        for self.hour in hours:
            for _ in range(5):
                self.tick()


@pytest.fixture
def here():
    with coord.Node(options=OPTIONS, registry=None) as node:
        yield node


@pytest.mark.parametrize(
    ("error", "is_stored", "hours"),
    [
        (coord.Unavailable, False, [1, 2, 3]),
        (coord.OutcomeUnknown, False, [1, 2, 3]),
        (coord.OutcomeUnknown, True, [2, 3]),  # a task that is recorded as sent is never sent again
    ],
)
def test_a_task_is_still_sent_after_a_failed_write(here, caplog, error, is_stored, hours):
    with closing(Beat(here, hourly=HOURLY)) as beat:
        beat.tick_at(0)
        leadership, store = beat._leadership, beat._store

        def fail_once(*arguments):
            beat._store = store
            if is_stored:
                store(*arguments)
            raise error("no response")

        beat._store = fail_once
        beat.tick_at(1, 2, 3)
        assert beat._leadership is leadership
    assert beat.sent == [("hourly", hour) for hour in hours]
    assert here.config[KEY][1] == 3
    assert caplog.text.count("could not send due tasks: no response") == 1


def test_a_new_leader_sends_nothing_until_it_has_read_the_records(here):
    here.config[KEY] = [START.isoformat(), 1]
    with closing(Beat(here, hourly=HOURLY | {"last_run_at": START - 9 * HOUR})) as beat:
        with mock.patch.object(type(here.config), "items", side_effect=coord.Unavailable("no response")):
            assert beat.tick() > 0, "beat would retry without a pause"
        with pytest.raises(coord.LeadershipLost, match="hourly was not sent"):
            beat.apply_entry(beat.schedule["hourly"])
        beat.tick_at(0, 1)
    assert beat.sent == [("hourly", 1)]


def test_a_former_leader_deletes_no_record(here):
    """The successor may run a newer schedule, which has more entries."""
    here.config["celery-beat/jobs/added"] = [START.isoformat(), 1]
    with closing(Beat(here)) as beat:
        items = here.config.items

        def resign_and_read(*arguments, **options):
            beat._election.resign()
            return items(*arguments, **options)

        with mock.patch.object(type(here.config), "items", side_effect=resign_and_read):
            beat.tick()
    assert "celery-beat/jobs/added" in here.config


def test_an_overdue_entry_that_does_not_fit_into_the_map_does_not_block_the_others():
    with coord.Node(options=dataclasses.replace(OPTIONS, max_keys=1), registry=None) as here:
        here.config[KEY] = [START.isoformat(), 1]
        with closing(Beat(here, overdue=HOURLY | {"last_run_at": START - 9 * HOUR}, hourly=HOURLY)) as beat:
            # While the clock advances, Celery tries the due entries in the order of this dict.
            beat.schedule["hourly"] = beat.schedule.pop("hourly")
            microseconds = itertools.count()
            beat.app.now = lambda: START + beat.hour * (HOUR + MINUTE) + timedelta(microseconds=next(microseconds))
            beat.tick_at(0, 1, 2)
    assert beat.sent == [("hourly", 1), ("hourly", 2)]


@pytest.mark.parametrize("record", ["now", 5, {"a": 1}, [], ["today", 1], [5, 1], [START.isoformat(), "1"]], ids=repr)
def test_a_damaged_record_resets_its_entry(here, caplog, record):
    here.config[KEY] = record
    with closing(Beat(here, hourly=HOURLY)) as beat:
        beat.tick_at(0, 1)
    assert beat.sent == [("hourly", 1)]
    assert caplog.text.count("reset entry hourly because its record is not valid") == 1


@pytest.mark.parametrize("settings", [{}, {"coordinator": "os:sep"}])
def test_beat_needs_a_coordinator_except_to_print_its_banner(settings):
    app = celery.Celery("jobs", set_as_current=False)
    app.conf.update(settings)
    with pytest.raises(TypeError, match=r"app\.conf\.coordinator must be a coordinator"):
        plugin.LeaderScheduler(app)
    with closing(plugin.LeaderScheduler(app, lazy=True)) as beat:
        assert "only while leader" in beat.info


@pytest.fixture
def signals(monkeypatch):
    """Replace Celery's signals, from which the plugin never disconnects."""
    names = "celeryd_after_setup", "worker_ready", "worker_shutting_down", "worker_shutdown"
    monkeypatch.setattr(plugin, "signals", SimpleNamespace(**{name: Signal(name=name) for name in names}))
    return plugin.signals


def test_a_worker_rejects_a_coordinator_that_cannot_restart(signals):
    with pytest.raises(TypeError, match=r"Pass the result of coord\.from_env"):
        plugin.serve(object(), coord.Node(registry=None))


@pytest.mark.parametrize(("path", "error"), [("missing_module:here", ImportError), ("os:sep", TypeError)])
def test_a_worker_reports_a_wrong_path_once(signals, path, error):
    worker = mock.Mock()
    plugin.serve(worker.app, path)
    assert [result for _, result in signals.celeryd_after_setup.send("worker", instance=worker)] == [None]
    ((_, result),) = signals.worker_ready.send(worker)  # Celery logs and returns the exceptions of receivers
    assert isinstance(result, error)
    assert [result for _, result in signals.worker_shutdown.send(worker)] == [None]


def test_the_worker_of_another_application_does_not_serve(signals, directory):
    here, worker = coord.from_env(data_dir=directory, registry=None), mock.Mock()
    plugin.serve(object(), here)
    signals.celeryd_after_setup.send("worker", instance=worker)
    signals.worker_ready.send(worker)
    serving = caller_of(here).serving
    assert serving.awaits_request and not serving.awaits_broker
