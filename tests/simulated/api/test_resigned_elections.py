"""A process remembers only a bounded number of the elections that it has resigned from."""

from __future__ import annotations

import pytest

from coord._features.calls.caller import caller_of
from coord._features.elections import candidate
from coord.testing import Group


def test_old_resignations_are_forgotten_unless_they_matter(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(candidate, "_RESIGNED_MAX", 2)
    with Group(virtual=True, seed=7) as group:
        node = group["a"]

        def lead_and_close(name: str) -> None:
            election = node.election(name)
            election.volunteer()
            group.run(1)
            election.close()
            group.run(1)

        guarded = node.leader_only("guarded")(lambda: "ran")
        lead_and_close("guarded")
        lead_and_close("resumed")
        node.election("resumed").volunteer()
        for number in range(5):
            lead_and_close(f"task/{number}")

        assert set(candidate.ELECTIONS.get(caller_of(node))) == {"guarded", "resumed", "task/3", "task/4"}
        assert guarded() is None
        assert node.leader_only("task/4")(lambda: "ran")() is None
        assert node.leader_only("resumed")(lambda: "ran")() == "ran"
