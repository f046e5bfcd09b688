"""A schedule that cannot run logs the reason, floods neither the process's log nor the Raft log, and recovers."""

import pytest

import coord
from coord._features.calls.caller import caller_of
from coord._logs import logs
from coord.testing import Group

pytestmark = pytest.mark.quick

HOUR = 3600
#: A due time of an hourly schedule.
DUE = 1_767_225_600


def declare(group, node, fn, name="job", **options):
    """Declare an hourly schedule that is due in 5 s."""
    offset = DUE - 5 - group.now
    caller_of(node).loop.wall_clock = lambda: group.now + offset
    return node.schedule(name, HOUR, **options)(fn)


def messages(caplog, text):
    logs.flush(60)
    return [record for record in caplog.records if text in record.getMessage()]


def next_due(node):
    ((_, stored),) = node.config.items("coord/schedule/job/")
    return stored["next"]


@pytest.mark.parametrize("options", [{"retry": 600}, {"attempts": 1, "retry": 0}, {"grace": 10, "retry": 20}])
def test_workers_write_nothing_while_a_failed_run_cannot_be_retried(options):
    with Group(virtual=True) as group:
        leader = group.leader()
        for node in group.running:
            declare(group, node, lambda: 1 / 0, **options)
        group.run(10)
        assert leader.config.keys("coord/once/job/")
        before = leader.status().last_index
        group.run(40)
        assert leader.status().last_index - before <= 10  # the leader's own entries, which advance cluster time


def test_an_outage_is_logged_once_for_all_schedules(caplog):
    with Group(virtual=True) as group:
        node, ran = group.leader(), []
        declare(group, node, lambda: ran.append("a"), "a")
        declare(group, node, lambda: ran.append("b"), "b")
        group.run(2)
        others = group.followers()
        for other in others:
            group.kill(other)
        for other in others:
            group.after(100, group.restart, other.name)
        group.wait_until(lambda: sorted(ran) == ["a", "b"], 200)
        assert len(messages(caplog, "Schedules cannot run now")) == 1
        assert not messages(caplog, "before retrying") and not messages(caplog, "safe to retry")


def test_a_refused_key_is_logged_once_and_created_when_there_is_room(caplog):
    with Group(members=1, virtual=True, options=coord.Options(max_keys=10)) as group:
        node = group.leader()
        for prefix in ("coord/schedule/other", "other"):
            with pytest.raises(coord.QuotaExceeded):
                [node.config.put(f"{prefix}/{number}", 0) for number in range(100)]
        declare(group, node, lambda: None)
        group.run(60)
        assert [record.levelname for record in messages(caplog, "Schedule 'job' cannot run")] == ["ERROR"]
        node.config.delete_prefix("coord/schedule/other")
        node.config.delete_prefix("other")
        group.wait_until(lambda: node.config.keys("coord/schedule/job/"), 15)


def test_a_manual_call_ends_the_alert_for_a_run_that_was_given_up(caplog):
    with Group(members=1, virtual=True) as group:
        node = group.leader()
        job = declare(group, node, lambda divisor=0: 1 / divisor, grace=2, retry=5)
        group.run(15)
        assert len(messages(caplog, "abandoned, because its grace period has passed")) == 1
        assert next_due(node) == DUE
        assert job(divisor=1) == 1
        assert next_due(node) == DUE + HOUR


def test_a_success_that_cannot_be_recorded_is_not_logged_as_a_failure(caplog):
    with Group(members=1, virtual=True) as group:
        node = group.leader()
        declare(group, node, lambda: group.lose_lock_now(node), attempts=1)
        group.run(30)
        assert messages(caplog, "returned, but does not count")
        assert not messages(caplog, "failed.")


def test_a_run_that_finishes_during_an_outage_is_not_logged_as_completed(caplog):
    caplog.set_level("INFO", "coord.jobs")
    with Group(virtual=True) as group:
        node = group.followers()[0]

        def work(hold):  # with a hold, the attempt cannot be recorded late
            group.partition([node])
            caller_of(node).loop.later(40, group.heal)

        declare(group, node, work, attempts=1)
        group.run(60)
        (result,) = messages(caplog, "returned, but does not count")
        assert "which took 0.000 s. No attempt is left." in result.getMessage()
        for claim in ("completed", "succeeded", "may be repeated", "Could not confirm"):
            assert not messages(caplog, claim)


def test_a_run_that_holds_up_later_due_times_is_logged(caplog):
    with Group(members=1, virtual=True) as group:
        node, logged = group.leader(), []

        def hang():
            for late in (HOUR, HOUR + 590, HOUR + 610, HOUR + 620):
                caller_of(node).loop.wall_clock = lambda late=late: DUE + late
                group.run(2)
                logged.append(len(messages(caplog, "is still running")))

        declare(group, node, hang, grace=10)
        group.wait_until(lambda: len(logged) == 4, 60)
        group.run(700)
        assert logged == [0, 0, 1, 1] and len(messages(caplog, "is still running")) == 1
