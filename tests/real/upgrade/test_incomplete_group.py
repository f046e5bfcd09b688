"""A group of 0.10.0 stays at protocol version 1 until all its listed members have run. It can still be upgraded."""

from __future__ import annotations

from pathlib import Path

import pytest

import coord
from coord._consensus.wire.version import NEWEST
from coord._features.calls.caller import caller_of
from real.member.history import History
from real.member.workload import Workload
from real.upgrade.mixed_groups import WRITES, Mixed, check_end, cluster_versions, install, use, wait_for
from support.releases import RELEASE_0_10, unpack
from support.waiting import MAX_WAIT

CLIENT = Path(__file__).parent / "programs/locking_client.py"


def gets_transaction_ids(group: Mixed) -> bool:
    """Return whether a client of this release could start a transaction."""
    with coord.connect([group.peers[member.name] for member in group.alive], timeout=MAX_WAIT) as client:
        client.config.put("new/session", "is open", timeout=MAX_WAIT)
        caller = caller_of(client)
        session = caller.running_loop().engine.numbering.session
        return caller.consensus("transactions").stem(session, MAX_WAIT) is not None


@pytest.mark.parametrize("first", ["leader", pytest.param("follower", marks=pytest.mark.slow)])
def test_an_upgrade_raises_the_version_and_can_be_rolled_back(harness, first, tmp_path, tmp_path_factory):
    def check_progress():
        counts.append(int(client.ask()))
        load.wait(history.acknowledged + WRITES)

    old = unpack(RELEASE_0_10, tmp_path_factory.getbasetemp())
    group, history, counts = Mixed(tmp_path), History(), []
    for member in group.members.values():
        harness.callback(member.close)
        use(member, old)
    group.start("a", "b")
    client = harness.host("client").start(CLIENT, *group.peers.values(), release=old)
    order = [group.leader(), *group.followers()][:: 1 if first == "leader" else -1]
    with Workload(group, history, 1) as load:
        check_progress()
        assert cluster_versions(group) == {1}
        assert not gets_transaction_ids(group), "a rejected commit could be applied after the raise"
        for release in (None, old):
            for member in order:
                install(member, release)
                check_progress()
            wait_for("the version has risen", lambda: cluster_versions(group) == {NEWEST}, group)
        assert gets_transaction_ids(group)
        group.start("c")
        check_progress()
    load.check()
    client.wait()
    assert counts == list(range(1, len(counts) + 1))
    for member in group.alive:
        assert member.call("entry", key="new/count", linearizable=True)[0] == len(counts)
    check_end(group, history)
