"""The phase of a stop, for each combination of its facts."""

import pytest

from coord._client.stop_state import StopPhase, StopState


@pytest.mark.parametrize(
    ("facts", "phase"),
    [
        ("", StopPhase.RUNNING),
        ("is_draining", StopPhase.DRAINING),
        ("is_finishing", StopPhase.FINISHING),
        ("is_draining is_finishing", StopPhase.FINISHING),
        ("is_finishing is_closing", StopPhase.CLOSING),
        ("is_draining is_finishing is_closing", StopPhase.CLOSING),
    ],
)
def test_the_phase_follows_from_the_facts(facts, phase):
    stop = StopState()
    for fact in facts.split():
        setattr(stop, fact, True)
    assert (stop.phase, stop.is_ending_work) == (phase, bool(facts))
