"""The reads of a leader function keep their timeouts while its term is valid."""

import pytest

import coord
from coord._features.running import lost_terms
from coord._platform.clock import clock


def test_a_wait_for_a_revision_outlasts_the_grace_period(monkeypatch):
    def work(leadership):
        started_at = clock()
        with pytest.raises(coord.Unavailable, match="waiting for revision"):
            here.config.get("k", min_revision=2**40, timeout=0.3)
        seconds.append(clock() - started_at)
        raise SystemExit  # a return would start another campaign

    seconds = []
    monkeypatch.setattr(lost_terms, "TRAPPED_SECONDS", 0.01)
    with coord.Node("a", registry=None) as here, pytest.raises(SystemExit):
        here.election("leader").run(work)
    assert seconds[0] > 0.25
