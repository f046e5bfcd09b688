"""How a health check renews the session. Its effects are in `tests/real/conformance/test_session.py`."""

import pytest

import coord
from coord._features.session import Session
from support.waiting import until


def test_each_passing_health_check_beats(monkeypatch: pytest.MonkeyPatch) -> None:
    """`tests/simulated/sessions` shows that the beats keep the session alive."""
    beats: list[float] = []
    beat = Session.beat

    def noted(session: Session, within: float) -> None:
        beats.append(within)
        beat(session, within)

    monkeypatch.setattr(Session, "beat", noted)
    options = coord.Options(heartbeat=0.02, election_timeout=(0.1, 0.2), session_ttl=0.4)
    with coord.Node(options=options, registry=None, healthcheck=lambda: True):
        until(lambda: len(beats) > 3, "a beat after each check")
    assert set(beats) == {options.session_ttl}
