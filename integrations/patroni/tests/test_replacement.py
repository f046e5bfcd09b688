"""A new voter takes the place of a silent one."""

import math
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import coord
from patroni_coord import steward
from patroni_coord.settings import Settings
from support.waiting import until


class Config(dict):
    put = dict.__setitem__

    def entry(self, key, max_age):
        return self.get(key)

    def compare_and_set(self, key, value, revision):
        self.setdefault(key, value)


class Leader:
    """The steward of the leader "a", in virtual time. Each letter is a member."""

    def __init__(self, monkeypatch, **settings):
        self.now, self.term, self.heard, self.removed, self.addresses = 0, 0, {}, "", {}
        self.settings = Settings("a", [], **settings)
        self.handle = Mock(home="a", config=Config())
        self.handle.cluster.remove = self.remove
        monkeypatch.setattr(steward, "time", SimpleNamespace(monotonic=lambda: self.now))
        self.restart()

    def restart(self):
        self.steward, self.term = steward.Steward(self.settings), self.term + 1

    def remove(self, name):
        self.removed += name

    def run(self, answering, silent="", learners="", seconds=60):
        for _ in range(seconds // 2):
            self.now += 2
            self.heard.update(dict.fromkeys(answering, self.now - 0.1))
            members = [self.member(name, name not in learners) for name in answering + silent]
            members = [member for member in members if member.name not in self.removed]
            self.handle.status.return_value = SimpleNamespace(leader="a", term=self.term, members=members)
            self.steward.check(self.handle)

    def member(self, name, voter):
        silence = self.now - self.heard.get(name, -math.inf)
        return coord.Member(name, self.addresses.get(name, name), voter, silence <= 3, 0, 0, silence, 1)


@pytest.mark.parametrize(
    ("steps", "removed"),
    [
        pytest.param([("abc",), ("abn", "c")], "c", id="replaced"),
        pytest.param([("abc",), ("abcn", "", "", 2), ("abn", "c")], "c", id="crashed just as the newcomer joined"),
        pytest.param([("abc",), ("abn", "c", "", 4), ("abcn",)], "", id="back within seconds"),
        pytest.param([("abcde",), ("abcd", "e")], "", id="restarting, no newcomer"),
        pytest.param([("abc",), ("abcn",), ("abn", "c")], "", id="restarting after the group has grown"),
        pytest.param([("abcd",), ("abcn", "d", "n")], "", id="the newcomer has not caught up"),
        pytest.param([("abcd",), ("abc", "dn")], "", id="the newcomer is silent"),
        pytest.param([("abcde",), ("abcd", "e", "e"), ("abce", "d")], "", id="rolling restart"),
        pytest.param([("abcd",), ("abcn", "d", "d")], "", id="stopped cleanly"),
        pytest.param([("abcde",), ("abcd", "e"), ("abcn", "de")], "e", id="one newcomer, the longest silence"),
        pytest.param([("abcde",), ("abcmn", "de")], "de", id="two newcomers"),
        pytest.param([("abcde",), ("abcn", "d")], "", id="the operator has removed one already"),
        pytest.param([("abc",), ("abn", "c"), ("abm", "n")], "cn", id="replaced twice"),
    ],
)
@pytest.mark.parametrize("new_leader", [False, True])
def test_which_voters_are_replaced(monkeypatch, steps, removed, new_leader):
    leader = Leader(monkeypatch)
    for step in steps:
        leader.run(*step)
        if new_leader:
            leader.restart()
    assert leader.removed == removed


def test_the_voter_at_the_address_of_the_newcomer_is_replaced_first(monkeypatch):
    leader = Leader(monkeypatch)
    leader.addresses["n"] = "d"
    for step in [("abcde",), ("abcd", "e"), ("abcn", "de")]:
        leader.run(*step)
    assert leader.removed == "d"


def test_dismiss_after_never_prevents_a_replacement(monkeypatch):
    leader = Leader(monkeypatch, dismiss_after=math.inf)
    leader.run("abc")
    leader.run("abn", "c")
    assert leader.removed == ""


def test_a_machine_replaced_under_a_new_name_restores_fault_tolerance(group):
    group.settings["mode"] = "thread"
    a, b, c = group.bootstrap()
    until(lambda: steward.ESTABLISHED in a.handle.config)
    c.close()
    group.addresses["d"] = group.addresses["c"]
    group.member("d")
    until(lambda: {(each.name, each.voter) for each in a.handle.cluster.members()} == {(name, True) for name in "abd"})
    b.close()
    assert a.attempt_to_acquire_leader()
