"""Every public call against every ordinary event. `calls.py` has the rows, and `table.py` the rules and exemptions.

All rows meet the same event, in one worker for each form of the API. CI runs each event on one machine, in
one form. This command adds the other form, three hosts and PostgreSQL:

    pytest -m "" tests/real/events
"""

import json
import time
from collections import defaultdict

import pytest

from real.events import api, table
from real.events.scene import LONG, TTL
from support.slow import slow, slow_after, slow_except

sync_by_default = pytest.mark.parametrize("form", slow_except(["sync"], api.FORMS))
async_by_default = pytest.mark.parametrize("form", slow_except(["async"], api.FORMS))

WORKER = "real.events.worker"
PRELOADED = "real.events.table"
#: No session expires and no call times out, unless the event is about that.
OPTIONS = f"session_ttl={TTL},default_timeout={LONG}"
#: The first calls then arrive before the member's next periodic task, even on a busy machine.
RARE_HEARTBEATS = f"{OPTIONS},heartbeat=4,election_timeout=(20,25),disk_stall_timeout=20"
WITH_MEMBERS = ("one_machine", "three_hosts")


class Column:
    """A deployment with one event. The workers run on the first host."""

    def __init__(self, harness, deployment, event, form, options=OPTIONS):
        self._event = event
        self._arguments = form, event, deployment
        self._host, *others = harness.deploy(deployment, COORD_OPTIONS=options, COORD_MODE="thread")
        self._store = harness.store
        self._members = [self._start(host) for host in others]

    def _start(self, host):
        owner = host.start("-m", WORKER, forked=PRELOADED)
        assert owner.read() == "started"
        return owner

    def start_owner(self):
        """Start the process that runs the first host's member, and wait for the group."""
        owner = self._start(self._host)
        self._members.append(owner)
        assert owner.ask() == "True"
        return owner

    def start_worker(self, role, *arguments):
        return self._host.start("-m", WORKER, role, *self._arguments, *arguments, forked=PRELOADED)

    def begin_outage(self):
        """Make the group unavailable for the rest of the test."""
        if self._store:
            self._store.kill()
        else:
            for member in self._members:
                member.pause()

    def check(self, worker):
        outcomes = json.loads(worker.read())
        assert outcomes
        wrong = defaultdict(list)
        for label, outcome in outcomes.items():
            if outcome != table.RIGHT:
                wrong[outcome].append(label)
        if wrong:
            lines = [f"{', '.join(labels)}: {outcome}" for outcome, labels in wrong.items()]
            pytest.fail("\n".join([table.EVENTS[self._event], *lines]))


@sync_by_default
@pytest.mark.parametrize("deployment", slow_after(1, WITH_MEMBERS))
def test_the_owner_of_the_member_exits(harness, deployment, form):
    column = Column(harness, deployment, "exit", form)
    owner = column.start_owner()
    worker = column.start_worker("outlive_owner")
    assert worker.read() == "busy"
    # The pause collects a request of each row, so that they all arrive together with the end of the input.
    owner.pause()
    owner.close_input()
    time.sleep(0.5)
    owner.resume()
    owner.wait()
    worker.send()
    column.check(worker)


@async_by_default
@pytest.mark.parametrize("deployment", slow_after(1, table.DEPLOYMENTS))
def test_a_lone_process_is_killed_and_restarted(harness, deployment, form):
    options = RARE_HEARTBEATS if deployment == "one_machine" else OPTIONS
    column = Column(harness, deployment, "restart", form, options)
    predecessor = column.start_worker("hold_everything")
    assert predecessor.read() == "holding"
    predecessor.kill()
    column.check(column.start_worker("succeed"))


@async_by_default
@pytest.mark.parametrize(
    ("deployment", "attempt", "timeout"),
    [("one_machine", 1, 3), *slow(*((deployment, 30, 33) for deployment in table.DEPLOYMENTS))],
)
def test_a_call_starts_the_coordinator_during_an_outage(harness, deployment, attempt, timeout, form):
    """An attempt to start takes 30 s. CI shortens that time."""
    column = Column(harness, deployment, "outage", form)
    column.start_owner()
    column.begin_outage()
    column.check(column.start_worker("start_in_outage", attempt, timeout))


@sync_by_default
@pytest.mark.parametrize("deployment", slow_after(1, table.DEPLOYMENTS))
def test_a_call_is_interrupted(harness, deployment, form):
    column = Column(harness, deployment, "interrupt", form)
    column.start_owner()
    column.check(column.start_worker("be_interrupted"))


@sync_by_default
@pytest.mark.parametrize("deployment", slow_after(1, table.DEPLOYMENTS))
def test_the_default_timeout_runs_out(harness, deployment, form):
    column = Column(harness, deployment, "default", form)
    column.start_owner()
    worker = column.start_worker("run_out_of_time")
    assert worker.read() == "prepared"
    column.begin_outage()
    worker.send()
    column.check(worker)


@async_by_default
@pytest.mark.parametrize("deployment", slow_after(1, table.DEPLOYMENTS))
def test_the_default_timeout_runs_out_in_a_healthy_group(harness, deployment, form):
    column = Column(harness, deployment, "default", form)
    worker = column.start_worker("wait_in_vain")
    assert worker.read() == "prepared"
    worker.send()
    column.check(worker)
