"""The application's reads are current or fail, unless they pass `max_age`."""

import math
from contextlib import ExitStack
from datetime import timedelta

import pytest

from coord import Options, Unavailable
from coord._features.config import reads
from coord.testing import Group

pytestmark = pytest.mark.quick

#: Each read returns the number that `write` has stored. Those that take `**more` accept `max_age`.
WITH_ARGUMENTS = {
    "get": lambda node, **more: node.config.get("k", **more),
    "entry": lambda node, **more: node.config.entry("k", **more).value,
    "entries": lambda node, **more: node.config.entries("k", **more)[0].value,
    "keys": lambda node, **more: len(node.config.keys("n/", **more)),
    "items": lambda node, **more: node.config.items("k", **more)[0][1],
    "values": lambda node, **more: node.config.values("k", **more)[0],
    "watch": lambda node, **more: next(node.config.watch("k", **more)).value,
    "Counter.get": lambda node, **more: node.counter("c").get(**more),
    "Party.members": lambda node, **more: len(node.party("p").members(**more)),
}
READS = WITH_ARGUMENTS | {
    "getitem": lambda node: node.config["k"],
    "contains": lambda node: 1 + ("n/2" in node.config),
    "len": lambda node: len(node.config) - 1,
    "iter": lambda node: len(list(iter(node.config))) - 1,
    "snapshot": lambda node: node.config.snapshot()["k"],
    "Counter.value": lambda node: node.counter("c").value,
    "Party.contains": lambda node: 1 + ("2" in node.party("p")),
    "Party.len": lambda node: len(node.party("p")),
}


def write(node, number):
    node.party("p", member=str(number)).join()
    node.counter("c").add()
    node.config[f"n/{number}"] = None
    node.config["k"] = number


@pytest.fixture
def group():
    with Group(members=3, virtual=True) as group:
        write(group.leader(), 1)
        group.wait_converged()
        yield group


@pytest.mark.parametrize("name", READS)
def test_a_member_that_has_missed_a_write_catches_up_first(group, name):
    leader, follower = group.leader(), group.followers()[0]
    group.partition([follower])
    write(leader, 2)
    group.heal()
    assert follower.config.get("k", max_age=math.inf) == 1
    assert READS[name](follower) == 2


@pytest.mark.parametrize("name", READS)
def test_a_partitioned_member_fails_unless_an_old_value_is_accepted(group, name):
    leader, follower = group.leader(), group.followers()[0]
    group.partition([follower])
    write(leader, 2)
    with pytest.raises(Unavailable):
        READS[name](follower)
    if name in WITH_ARGUMENTS:
        assert READS[name](follower, max_age=math.inf) == 1


@pytest.mark.parametrize("max_age", [math.inf, 60, 60.0, timedelta(minutes=1)])
@pytest.mark.parametrize("name", WITH_ARGUMENTS)
def test_a_copy_that_is_recent_enough_is_read_without_the_rules_for_an_outage(group, name, max_age, monkeypatch):
    follower = group.followers()[0]
    assert follower.config["k"] == 1
    monkeypatch.setattr(reads, "Attempts", None)
    assert READS[name](follower, max_age=max_age) == 1


@pytest.mark.parametrize("max_age", [math.nan, "1"])
@pytest.mark.parametrize("name", ["get", "entry"])
def test_an_invalid_age_is_rejected_even_by_a_sole_member(name, max_age):
    with Group(members=1, virtual=True) as group:
        write(node := group.leader(), 1)
        assert READS[name](node) == 1
        with pytest.raises(ValueError, match="max_age"):
            READS[name](node, max_age=max_age)


def test_setdefault_uses_no_old_copy(group):
    leader, follower = group.leader(), group.followers()[0]
    group.partition([follower])
    del leader.config["k"]
    group.heal()
    assert follower.config.setdefault("k", 2) == leader.config["k"] == 2


def test_setdefault_returns_the_value_of_a_writer_that_came_between_its_read_and_its_write(group, monkeypatch):
    config, other = (node.config for node in group.followers())
    write_if_absent = config.compare_and_set

    def lose_race(*arguments, **keywords):
        other["new"] = 1
        return write_if_absent(*arguments, **keywords)

    monkeypatch.setattr(config, "compare_and_set", lose_race)
    assert config.setdefault("new", 2) == 1


def test_the_revision_is_current(group):
    leader, follower = group.leader(), group.followers()[0]
    group.partition([follower])
    revision = leader.config.put("k", 2)
    group.heal()
    assert follower.config.revision == revision


def test_a_read_waits_through_a_change_of_the_leader(group):
    leader, follower = group.leader(), group.followers()[0]
    group.partition([leader])
    assert follower.config["k"] == 1


def test_an_error_that_is_not_a_timeout_ends_the_read_however_late_it_comes(group):
    node, attempts = group.leader(), []

    def look(reader):
        attempts.append(reader)
        group.run(Options().election_timeout[1])
        raise Unavailable("the keys change too fast")

    with pytest.raises(Unavailable, match="too fast"):
        reads.read(node._caller, look, "")
    assert len(attempts) == 1


def test_a_timeout_is_retried_however_early_it_comes(group):
    node = group.leader()
    errors = [node._caller.still_starting(), node._caller.no_answer(True, 1)]

    def look(reader):
        if errors:
            raise errors.pop()
        return reader.get("k")

    assert reads.read(node._caller, look, "k")


def begin_outage(group, node):
    group.partition(["a"], ["b"], ["c"])
    with pytest.raises(Unavailable, match="no answer within 10 s"):
        node.config.get("k")


def test_a_read_fails_without_waiting_in_a_known_outage_and_only_then(group):
    node = group.followers()[0]
    begin_outage(group, node)
    started_at = group.now
    with pytest.raises(Unavailable, match=r"group is unavailable: .* max_age="):
        node.config.get("k")
    assert group.now == started_at
    group.heal()
    node.config["k"] = 2
    assert node.config["k"] == 2
    group.partition([leader := group.leader()])
    assert (node if node is not leader else next(one for one in group.running if one is not node)).config["k"] == 2


@pytest.mark.parametrize("more", [{"timeout": 10}, {"linearizable": True}, {"min_revision": 1}])
def test_a_read_with_an_argument_waits_in_a_known_outage(group, more):
    node = group.followers()[0]
    begin_outage(group, node)
    group.after(2, group.heal)
    assert node.config.get("k", **more) == 1


@pytest.mark.parametrize("block", [lambda node: node.lock("l"), lambda node: node.election("e").lead()])
def test_a_read_waits_inside_a_block_and_not_after_it(block):
    with Group(members=3, virtual=True, options=Options(session_ttl=120)) as group:
        node = group.leader()
        node.config["k"] = 1
        with ExitStack() as stack:
            stack.enter_context(block(node))
            begin_outage(group, node)
            group.after(2, group.heal)
            assert node.config["k"] == 1
        begin_outage(group, node)
        with pytest.raises(Unavailable, match="group is unavailable"):
            node.config.get("k")


def test_a_sole_member_reads_without_a_request():
    with Group(members=1, virtual=True) as group:
        node = group.leader()
        node.config["k"] = 1
        group.pause(node)
        assert node.config["k"] == 1
