"""The dashboard's "run" action recognizes a run that outlasts its wait, whatever the wording of the error."""

import threading

import coord
from coord._extensions.dashboard import actions
from coord._extensions.jobs import triggers
from coord._features.calls.caller import caller_of
from coord._records.timetable import SCHEDULES
from support.node_group import STEADY
from support.rewording import reword_errors
from support.waiting import MAX_WAIT, until


def test_a_long_run_is_not_an_error(monkeypatch):
    reword_errors(monkeypatch)
    # The run may take long to start, but the wait for its end expires immediately.
    wait_for_end = triggers._wait_for_end
    monkeypatch.setattr(actions, "_SECONDS", MAX_WAIT)
    monkeypatch.setattr(triggers, "_START_SECONDS", MAX_WAIT)
    monkeypatch.setattr(triggers, "_wait_for_end", lambda *arguments: wait_for_end(*arguments[:-1], 0))
    may_end = threading.Event()
    with coord.Node(options=STEADY, registry=None) as node:
        node.schedule("slow", 3650 * 86400)(lambda: may_end.wait(MAX_WAIT))
        until(lambda: node.config.keys("coord/serving/") and node.config.keys(SCHEDULES))
        try:
            reply = actions.perform(caller_of(node), actions.Action("run", "slow", again=True), "alice")
        finally:
            may_end.set()
    assert "was still running" in reply["message"]
