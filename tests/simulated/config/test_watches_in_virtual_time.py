"""Retries of a watch, and the end of a leader's iteration, need no thread of their own."""

from contextlib import nullcontext
from unittest import mock

import pytest

import coord
from coord._features.calls.local_view import LocalView
from coord._features.usage import misuse
from coord._logs import logs
from coord._logs.warn_once import WarnOnce
from coord._records.election_transfer import TRANSFERS
from coord.testing import Group
from support.waiting import MAX_WAIT

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_watch_retries_until_it_opens_or_its_member_stops(is_stopped):
    with Group(members=1, virtual=True) as group:
        here = group.leader()
        here.config["flag"] = True
        events = []
        ends = []
        with mock.patch.object(LocalView, "watch", side_effect=coord.Unavailable("The member is loading.")):
            here.config.watch("flag", callback=events.append, on_end=ends.append, retry=True)
            group.run(5)
        if is_stopped:
            here.stop()
        group.run(5)
        assert [event.key for event in events] == ([] if is_stopped else ["flag"])
        assert [type(error) for error in ends] == ([coord.ClosedError] if is_stopped else [])


def test_the_warning_of_a_retried_watch_omits_the_advice_to_repeat_the_call(caplog):
    error = coord.Unavailable("The member is loading. Retry later.")
    with Group(members=1, virtual=True) as group, mock.patch.object(LocalView, "watch", side_effect=error):
        group.leader().config.watch("flag", callback=print, retry=True)
    logs.flush(MAX_WAIT)
    assert "Cause: The member is loading" in caplog.text
    assert "Retry later" not in caplog.text


def test_a_partition_ends_the_iteration_of_a_leader():
    with Group(members=3, virtual=True) as group:
        here = group.leader()

        def work(leadership):
            with here.config.watch("requests/") as events:
                group.partition([here])
                with pytest.raises(coord.LeadershipLost):
                    next(events)
            group.heal()
            raise SystemExit  # a return would start another campaign

        with pytest.raises(SystemExit):
            here.election("leader").run(work)


def run_until_resigned(loop, *, events_at, resigns_at):
    """Call `loop` with a watch in a leader function. Return the result of `run`, and the seconds until its end."""
    with Group(members=1, virtual=True) as group:
        here = group.leader()
        election = here.election("leader")
        seconds = []

        def work(leadership):
            started = group.now
            for second in events_at:
                group.after(second, here.config.put_async, "tick", second)
            group.after(resigns_at, election.resign)
            try:
                with here.config.watch("tick") as events:
                    return loop(leadership, events)
            finally:
                seconds.append(group.now - started)

        return election.run(work), *seconds


def check_stopping_at_each_event(leadership, events):
    for _ in events:
        if leadership.stopping.is_set():
            break
    return "flushed"


@pytest.mark.parametrize("period", [1, 5, 9, 10, 15, 19])
def test_a_loop_with_regular_events_ends_by_itself(period):
    ticks = [period, 2 * period, 3 * period]
    result, seconds = run_until_resigned(check_stopping_at_each_event, events_at=ticks, resigns_at=2 * period + 0.5)
    assert result == "flushed"
    assert seconds == pytest.approx(3 * period, abs=0.3)


def test_a_wait_for_a_reply_gets_the_reply():
    result, _ = run_until_resigned(lambda leadership, events: next(events).value, events_at=[9], resigns_at=1)
    assert result == 9


@pytest.mark.parametrize(
    ("events_at", "resigns_at", "ends_at"),
    [
        pytest.param([], 1, 10, id="new"),
        pytest.param([], 60, 62, id="idle"),
        pytest.param([30], 31, 50, id="slow"),
        pytest.param(range(1, 30, 2), 3.5, 13, id="busy"),
    ],
)
def test_a_loop_that_never_checks_stopping_is_interrupted(events_at, resigns_at, ends_at):
    result, seconds = run_until_resigned(
        lambda leadership, events: list(events), events_at=events_at, resigns_at=resigns_at
    )
    assert result is None
    assert seconds == pytest.approx(ends_at, abs=0.3)


def catch_the_error(leadership, events):
    with pytest.raises(coord.LeadershipLost):
        list(events)


@pytest.mark.parametrize(
    ("loop", "events_at", "resigns_at", "warns"),
    [
        pytest.param(check_stopping_at_each_event, [15], 1, True, id="slow first event"),
        pytest.param(check_stopping_at_each_event, [1, 2, 17], 3, True, id="first slow event"),
        pytest.param(check_stopping_at_each_event, [], 60, False, id="idle"),
        pytest.param(check_stopping_at_each_event, [30, 60, 90], 75, True, id="due soon"),
        pytest.param(check_stopping_at_each_event, [60], 61, False, id="due later"),
        pytest.param(check_stopping_at_each_event, [30], 100, False, id="long overdue"),
        pytest.param(catch_the_error, [], 1, False, id="caught"),
    ],
)
def test_an_early_interruption_warns_about_skipped_cleanup(caplog, monkeypatch, loop, events_at, resigns_at, warns):
    monkeypatch.setattr(misuse, "_warned", WarnOnce())
    logs.flush(MAX_WAIT)  # an earlier test may have queued the same warning
    caplog.clear()
    result, _ = run_until_resigned(loop, events_at=events_at, resigns_at=resigns_at)
    assert result is None
    assert ("code after that loop did not run" in caplog.text) is warns


def test_a_new_watch_does_not_inherit_the_error_of_a_past_outage(caplog):
    with Group(members=1, virtual=True) as group:
        config = group.leader().config
        with mock.patch.object(LocalView, "watch", side_effect=coord.Unavailable("The member is loading.")):
            config.watch("early", callback=print, retry=True)
        group.run(5)
        config.watch("late", callback=print, retry=True)
    logs.flush(MAX_WAIT)
    assert "'early' is not open yet" in caplog.text
    assert "'late' is not open yet" not in caplog.text


@pytest.mark.parametrize("is_retried", [False, True])
def test_a_watch_keeps_its_coordinator_running_in_the_master_of_uwsgi(is_retried):
    """Before a fork, the master stops its coordinator unless that would lose state."""
    outage = mock.patch.object(LocalView, "watch", side_effect=coord.Unavailable("The member is loading."))
    with Group(members=1, virtual=True) as group, outage if is_retried else nullcontext():
        config = group.leader().config
        with config.watch("flag", callback=print, retry=is_retried):
            assert config._caller.loses_state_at_stop()
        assert not config._caller.loses_state_at_stop()


def test_an_idle_leader_subscribes_to_transfer_requests_again_after_a_failure():
    follow = LocalView.follow
    prefixes = []

    def fail_once(view, prefix, on_change, on_end):
        prefixes.append(prefix)
        if prefix == TRANSFERS and prefixes.count(TRANSFERS) == 1:
            on_end(coord.Unavailable("The member is loading."))
            return mock.Mock()
        return follow(view, prefix, on_change, on_end)

    def work(leadership):
        group.run(5)
        raise SystemExit  # a return would start another campaign

    with Group(members=1, virtual=True) as group, mock.patch.object(LocalView, "follow", fail_once):
        with pytest.raises(SystemExit):
            group.leader().election("leader").run(work)
        assert prefixes.count(TRANSFERS) == 2
