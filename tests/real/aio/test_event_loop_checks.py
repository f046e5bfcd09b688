"""The checks of a leader's event loop, one at a time."""

import asyncio
from contextlib import closing
from unittest.mock import Mock

import pytest

import coord
from coord._features.calls.caller import caller_of
from coord.aio import blocked_loops
from support.node_group import STEADY


class Checks:
    """A monitor whose timers the test runs."""

    def __init__(self, node, leadership, event_loop):
        self.node, self.event_loop, self.leadership, self.timers = node, event_loop, leadership, []
        self._loop = Mock(later=lambda seconds, function: self.timers.append(function))
        self.reports = self._loop.executor.return_value.run
        self.add(leadership)

    def add(self, leadership):
        blocked_loops._add(caller_of(self.node), self._loop, self.event_loop, leadership)

    def run(self, count):
        for _ in range(count):
            self.timers.pop()()


@pytest.fixture
def checks():
    with (
        coord.Node(options=STEADY, registry=None) as node,
        node.election("orders").lead() as leadership,
        closing(asyncio.new_event_loop()) as event_loop,
    ):
        yield Checks(node, leadership, event_loop)


def test_only_consecutive_missed_checks_count(checks):
    """A paused process runs no checks, so it misses one at most."""
    for _ in range(3):
        checks.run(5)
        checks.event_loop.run_until_complete(asyncio.sleep(0))
        checks.run(1)
    assert checks.reports.call_count == 0
    checks.run(6)
    assert checks.reports.call_count == 1
    checks.run(2)
    assert checks.reports.call_count == 2


@pytest.mark.parametrize("end", ["event loop", "term"])
def test_the_checks_end(checks, end):
    checks.run(5)
    checks.event_loop.close() if end == "event loop" else checks.leadership.release()
    checks.run(1)
    assert not checks.timers and checks.reports.call_count == 0


def test_the_checks_start_again_with_the_next_term(checks):
    checks.leadership.release()
    checks.run(1)
    with checks.node.election("invoices").lead() as leadership:
        checks.add(leadership)
        assert checks.timers
        checks.run(6)
    assert checks.reports.call_count == 1
