"""The short way of a turn (`coord.member.short_turn`) does what the general way does."""

from __future__ import annotations

import pytest

from coord.member.short_turn import ShortTurn
from coord.testing import process
from simulation.both_ways import TwinReplica
from simulation.case import Case
from simulation.rewrite import Edit, rewritten

#: Worlds whose groups are steady now and then, and that are soon over.
SEEDS = (703, 706, 718)
#: Steps that the short way might forget, or get wrong.
MISTAKES = [
    ("take_append", "state.reset_timer(core)", "pass"),
    ("take_append", "core.verified = batch.last", "pass"),
    ("take_append", "follower.follow_commit(core, commit, batch.last)", "pass"),
    ("take_response", "progress.disk_slow = False", "progress.disk_slow = True"),
    ("take_response", "leader.note_round(core, progress, number)", "pass"),
    ("take_heartbeat", "Heartbeat(core.term, commit, number)", "Heartbeat(core.term, 0, number)"),
    ("_beat", "leader.tick_leader(core)", "core.heartbeat_due = core.now + core.settings.heartbeat"),
    ("_lead", "leader.replicate_all(core)", "pass"),
]


@pytest.fixture(autouse=True)
def _compare(monkeypatch):
    monkeypatch.setattr(process, "WatchedReplica", TwinReplica)


def test_both_ways_lead_to_the_same():
    before = TwinReplica.compared
    for seed in SEEDS:
        Case(seed).run()
    assert TwinReplica.compared > before + 1000, "hardly any turn went the short way"


@pytest.mark.parametrize(("name", "old", "new"), MISTAKES)
def test_a_difference_is_seen(name, old, new):
    with rewritten([Edit(ShortTurn, name, old, new)]), pytest.raises(AssertionError, match="the general way"):
        Case(SEEDS[0]).run()
