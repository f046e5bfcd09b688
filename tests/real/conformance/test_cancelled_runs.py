"""A cancelled run is a problem for as long as it holds a lock that its function has acquired."""

import json
import threading
from contextlib import suppress

import pytest

import coord
from coord._extensions.jobs.operations import cancel
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._records.cancelled_run import CANCELLED_RUNS
from real.conformance.holds import in_thread, sync
from support.schedule_sets import PAST
from support.slow import slow
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.not_on("aio")  # jobs/test_time_limits.py has an async run


@pytest.fixture
def check(here, other, prefix, started):
    """Return a function that starts a job which hangs under a lock, and follows its problem in another process."""
    hanging, unlock, finish = threading.Event(), threading.Event(), threading.Event()
    name = f"{prefix}job"
    started.callback(sync(here).stop)
    started.callback(finish.set)
    started.callback(unlock.set)

    def function(*_):
        with here.lock(f"{prefix}earlier"):
            pass
        with here.lock(f"{prefix}inner"):
            hanging.set()
            unlock.wait(3 * MAX_WAIT)
        finish.wait(3 * MAX_WAIT)

    def listed():
        problems = json.loads(other.health().report())["problems"]
        return [one for one in problems if one["name"] == name and "still holds" in one["text"]]

    def call(job):
        with suppress(coord.LockLost):
            job()

    def check(kind, time_limit):
        with here.lock(f"{prefix}unrelated"):
            if kind == "set":
                here.schedule_set(name, time_limit=time_limit, attempts=1)(function).set("item", PAST)
            elif kind == "schedule":
                here.schedule(name, "@yearly", time_limit=time_limit, attempts=1, immediately=True)(function)
            else:
                caller = in_thread(lambda: call(here.once(name, key="k", time_limit=time_limit)(function)))
            assert hanging.wait(MAX_WAIT)
            if time_limit is None:
                cancel(CoordinatorStore(caller_of(sync(other))), name, "an operator")
            (problem,) = until(listed, "the problem")
        assert problem["kind"] == "failing" and f"holds lock '{prefix}inner' in {here.name}," in problem["text"]
        assert f"restart the process of {here.name}." in problem["remedy"]
        unlock.set()
        until(lambda: not other.config.keys(CANCELLED_RUNS) and not listed(), "the end of the problem")
        finish.set()
        if kind == "once":
            caller.result(MAX_WAIT)

    return check


@pytest.mark.only_on("open", "etcd", "postgres")
@pytest.mark.parametrize("kind", ["schedule", *slow("set", "once")])
def test_after_a_time_limit(check, kind):
    check(kind, 1)


@pytest.mark.only_on("open", "postgres")
@pytest.mark.parametrize("kind", ["once", *slow("schedule")])
def test_after_a_cancellation_by_an_operator(check, kind):
    check(kind, None)
