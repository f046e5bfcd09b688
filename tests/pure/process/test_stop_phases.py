"""The phase of a stop only advances, except at the end of a drain."""

from itertools import product

import pytest

from coord._client.stop_state import StopPhase, StopState


@pytest.mark.parametrize(("first", "second"), list(product(StopPhase, repeat=2)))
def test_a_stop_never_returns_to_an_earlier_phase(first, second):
    stop = StopState()
    stop.enter(first)
    stop.enter(second)
    assert stop.phase is max(first, second)


@pytest.mark.parametrize("phase", StopPhase)
def test_the_end_of_a_drain_does_not_undo_a_stop(phase):
    stop = StopState()
    stop.enter(StopPhase.DRAINING)
    stop.enter(phase)
    stop.end_drain()
    assert stop.phase is (phase if phase > StopPhase.DRAINING else StopPhase.RUNNING)
