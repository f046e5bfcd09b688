"""A client with waiting calls does little work in an outage, and its calls still time out punctually."""

from contextlib import ExitStack
from unittest import mock

import pytest

import coord
from coord._client.remote.member_selector import MemberSelector
from coord._features.calls.caller import caller_of
from coord._features.calls.outage_monitor import OutageMonitor
from coord.testing.hardware import Hardware
from coord.testing.network import NetworkConditions
from coord.testing.simulation import Simulation
from coord.testing.virtual import DiskWatcher
from support.client_process import ClientProcess, identify_greenlets_as_threads


@pytest.fixture
def process():
    """A client whose only member has been dead for ten seconds."""
    options = coord.Options()
    with ExitStack() as stack:
        identify_greenlets_as_threads(stack)
        simulation = Simulation(
            0,
            ("a",),
            {"a": options},
            conditions=NetworkConditions(delay=0.001),
            hardware=Hardware(sync_time=0.001, snapshot_time=0.005, segment_bytes=1 << 22),
            watcher=DiskWatcher(),
        )
        simulation.start("a")
        process = ClientProcess(simulation, "client", options)
        stack.callback(process.unwind)
        process.client.start().config["key"] = 1
        simulation.kill("a")
        process.sleep(10)
        yield process


def test_a_waiting_write_causes_few_wake_ups(process):
    process.client.config.put_async("key", 2, timeout=100)
    before = process.replica.counters.iterations
    process.sleep(20)
    assert process.replica.counters.iterations - before < 20 * 3


@pytest.mark.parametrize("timeout", [0.05, 0.35, 1.65, 2.3])
def test_a_write_times_out_within_a_heartbeat(process, timeout):
    process.client.config.put_async("key", 2, timeout=100)
    process.sleep(1)
    write = process.client.config.put_async("key", 3, timeout=timeout)
    assert process.wait(write.done, timeout + coord.Options().heartbeat + 0.01)
    assert isinstance(write.exception(), coord.Unavailable)


def test_an_unchanged_cause_is_rarely_looked_up(process):
    caller = caller_of(process.client)
    check_outage = OutageMonitor(caller.loop, caller.view)  # a simulated loop runs no periodic tasks
    with mock.patch.object(MemberSelector, "report", return_value="no answer") as report:
        for _ in range(60):
            check_outage()
            process.sleep(1)
    assert process.replica.own.outage.has_started
    assert report.call_count <= 10
