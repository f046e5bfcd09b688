"""A `with` block ends the callback of a watch, an observation or a party's watch."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
from coord._features import callback_gate
from support.waiting import MAX_WAIT, until

COVERS = (coord.Watch, coord.Observation)


@pytest.fixture(params=["watch", "retried watch", "observation", "party"])
def subscribe(request, here, prefix):
    """A function that opens a subscription, whose callback gets a first call."""
    here.config[f"{prefix}key"] = 1
    return {
        "watch": lambda callback: here.config.watch(prefix, callback=callback),
        "retried watch": lambda callback: here.config.watch(prefix, callback=callback, retry=True),
        "observation": lambda callback: here.election(f"{prefix}election").observe(callback),
        "party": lambda callback: here.party(f"{prefix}party").watch(callback),
    }[request.param]


def test_the_exit_waits_for_a_running_callback(subscribe, monkeypatch):
    started, released, ended = threading.Event(), threading.Event(), threading.Event()
    gates, shut = [], callback_gate.CallbackGate.shut
    monkeypatch.setattr(callback_gate.CallbackGate, "shut", lambda gate: gates.append(gate) or shut(gate))

    def callback(update):
        started.set()
        released.wait(MAX_WAIT)
        ended.set()

    def leave():
        subscription.__exit__(None, None, None)
        return ended.is_set()

    subscription = subscribe(callback)
    assert started.wait(MAX_WAIT)
    with ThreadPoolExecutor() as pool:
        left = pool.submit(leave)
        until(lambda: left.done() or any(gate.listeners for gate in gates), "the exit")
        released.set()
        assert left.result(MAX_WAIT)
