"""A member without data does not answer from its empty copy."""

import math

import pytest

import coord
from coord._consensus.raft import follower
from coord.testing import Group
from coord.testing.network import between
from simulated.client.reads import ReadSimulation
from simulated.client.simulation import NAMES

MEMBER_READS = {
    "get": lambda node: node.config.get("flag"),
    "max_age": lambda node: node.config.get("flag", max_age=60),
    "items": lambda node: node.config.items(),
    "len": lambda node: len(node.config),
    "watch": lambda node: next(node.config.watch(timeout=0), None),
    "lock": lambda node: node.lock("l").describe().holders,
    "election": lambda node: node.election("e").leader(),
    "observer": lambda node: next(iter(node.election("e").observe())),
}


@pytest.fixture
def group():
    """Member c has been partitioned since its start, and the others have data."""
    with Group(virtual=True) as made:
        made.partition(["c"])
        made["a"].config["flag"] = True
        made["a"].lock("l").acquire()
        made["a"].election("e").volunteer()
        made.run(0.5)
        made.kill("c")
        made.restart("c")
        yield made


@pytest.mark.parametrize("read", MEMBER_READS)
def test_a_read_waits_for_a_slow_connection(group, read):
    group.after(2.0, group.heal)
    assert MEMBER_READS[read](group["c"])


@pytest.mark.parametrize("max_age", [None, math.inf])
def test_a_read_never_sees_the_empty_copy(group, monkeypatch, max_age):
    config = group["c"].config
    with pytest.raises(coord.Unavailable):
        config.get("flag", max_age=max_age)
    monkeypatch.setattr(follower, "follow_commit", lambda *arguments: None)  # it gets heartbeats, but applies nothing
    group.heal()
    group.run(1)
    started_at = group.now
    with pytest.raises(coord.Unavailable, match="has no data yet"):
        config.get("flag", timeout=5, max_age=max_age)
    assert group.now - started_at == pytest.approx(5)
    monkeypatch.undo()
    assert config.get("flag", max_age=max_age) is True


@pytest.mark.parametrize("caches", [[], [""]])
@pytest.mark.parametrize("alone_for", [0.0, 2.0])
def test_a_client_of_an_empty_member_waits_too(caches, alone_for):
    sim = ReadSimulation(0, [caches], rough=False)
    (reader,) = sim.readers
    sim.cut(between(["c"], NAMES) + between([reader.client.name], NAMES))
    sim.put("r", True)
    sim.kill("c")
    sim.start("c")
    sim.network.restore(between([reader.client.name], ["c"]))
    assert sim.run_until(lambda: reader.client.remote.connection.address, sim.timeline.now + 10)
    sim.run(alone_for)
    # From now on, c receives its leader's messages. Its responses do not arrive, so it gets no data.
    sim.network.restore([("a", "c"), ("b", "c")])
    sim.run(0.2)
    sim.timeline.after(2.0, sim.network.restore, between(["c"], NAMES))
    assert reader.config.get("r") is True
