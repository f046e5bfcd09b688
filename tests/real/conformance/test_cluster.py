"""`status()`, and `cluster`: the members of the group and its leader."""

import time
from contextlib import suppress

import pytest

import coord
from real.conformance.deployment import OPTIONS
from support.node_group import QUICK
from support.waiting import MAX_WAIT, until

COVERS = (coord.Cluster,)


@pytest.mark.smoke
def test_status(entry, deployment, here):
    revision = here.config.put("k", 1)
    status = here.status()
    assert (status.name, status.group, len(status.cluster_id)) == (here.name, here.group, 32)
    assert status.quorum_ok and status.term > 0 and status.loop_lag >= 0 and 0 < status.started_at <= time.time()
    assert revision <= status.applied_index <= status.commit_index
    assert tuple(member.name for member in status.members) == deployment.members
    assert (status.leader, len(status.state_hash)) == (None, 0) if entry.is_etcd else len(status.state_hash) == 16
    if entry.is_client or entry.matches("worker", "fork"):
        assert status.role == "client"
    else:
        assert status.role == ("leader" if status.leader == "c" else "follower")


@pytest.mark.needs("cluster")
def test_members_and_leader(entry, deployment, here):
    members = here.cluster.members()
    assert [(member.name, member.voter) for member in members] == [(name, True) for name in deployment.members]
    if entry.name == "from_env":
        assert not members[0].address
    else:
        assert all(member.address.startswith(("tcp://127.0.0.1:", "ipc://")) for member in members)
    assert here.cluster.leader() == here.status().leader in deployment.members


@pytest.mark.needs("cluster")
def test_invalid_changes_are_refused(here):
    cluster = here.cluster
    for change, message in (
        (lambda: cluster.add("c", "tcp://127.0.0.1:1"), "already a member"),
        (lambda: cluster.promote("c"), "already a voter"),
        (lambda: cluster.demote("c"), "fewer than 3 voters"),
        (lambda: cluster.remove("nobody"), "nobody"),
        (lambda: cluster.replace("nobody", "tcp://127.0.0.1:1"), "nobody"),
    ):
        # A change is never resent, and a worker moves between its own member and the leader.
        with pytest.raises((coord.MembershipError, coord.OutcomeUnknown)) as raised:
            change()
        if raised.type is coord.OutcomeUnknown:
            with pytest.raises(coord.MembershipError) as raised:
                change()
        assert raised.match(message)
    for change in (lambda: cluster.add("a b", "tcp://127.0.0.1:1"), lambda: cluster.add("d", "nowhere")):
        with pytest.raises(coord.ConfigurationError):
            change()
    with pytest.raises(coord.Unavailable, match="not handed over"):
        cluster.transfer_leadership("nobody")
    for session in ("5f3a", -1, 2**64):
        with pytest.raises(ValueError, match="session"):
            cluster.end_session(session)


@pytest.mark.needs("cluster")
@pytest.mark.not_on("from_env")
def test_a_member_is_added_given_the_leadership_and_removed(create):
    with create() as here:
        (first,) = here.cluster.members()
        peers = {"c": first.address, "d": f"{first.address}-d"}
        here.config["k"] = 1
        here.cluster.add("d", peers["d"], learner=True)
        with coord.Node(
            "d", bind=peers["d"], peers=peers, data_dir=None, join=True, options=OPTIONS, registry=None
        ) as added:
            assert added.config.get("k", linearizable=True) == 1
            here.cluster.promote("d")
            until(lambda: all(member.voter for member in here.cluster.members()), "the vote of d")
            here.cluster.transfer_leadership("d")
            until(lambda: here.cluster.leader() == "d", "the new leader")
            until(lambda: [change.leader for change in here.cluster.history()] == ["c", "d"], "the history")
            here.cluster.remove("d")
            until(lambda: [member.name for member in here.cluster.members()] == ["c"], "the removal")
            assert here.config.update("k", lambda value: value + 1) == 2


@pytest.mark.needs("cluster")
def test_the_session_of_another_coordinator_is_ended(here, connect):
    hanging = connect("hanging", QUICK)

    def session_of_a_key():
        with suppress(coord.OutcomeUnknown):  # a pause of the machine can end so short a session
            hanging.config.put("k", 1, ephemeral=True)
            return hanging.session.id

    session = until(session_of_a_key, "an ephemeral key")
    here.cluster.end_session(session, timeout=MAX_WAIT)
    until(lambda: hanging.session.id != session, "the end of the session")
    assert here.config.get("k", linearizable=True) is None
