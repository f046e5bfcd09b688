"""Two allowed keys may use the same names. Neither can use the other's session, through any member."""

from contextlib import closing, contextmanager

import pytest

import coord
from coord._consensus.machine import commands
from coord._consensus.raft.batch import encode_entry
from coord._consensus.wire.client_messages import ATTACHED, OPEN, OVER, Attach, AttachResponse, Renew, Renewed
from coord._consensus.wire.frame import sender_name
from real.security.secure_group import SecureGroup
from support.node_group import STEADY
from support.raw_client import RawClient
from support.waiting import MAX_WAIT, until


@pytest.fixture
def group(directory):
    with closing(SecureGroup(directory)) as group:
        group.lines.append(f"client * {group.make_key('other')} read= write=other/")
        group.write_list()
        for name in group.peers:
            group.start(name)
        for node in group.nodes.values():
            node.config["started"] = True
        yield group


def raw(group, key):
    return closing(RawClient(group.peers, "worker-raw", "locked", group.keys(key)))


def worker(group, member, key="worker"):
    return coord.connect(group.peers[member], group="locked", name="worker-1", keys=group.keys(key), options=STEADY)


@contextmanager
def lagging(node):
    """Drop the frames that the member receives from other members. Its own frames still arrive."""
    inbox = node._caller.loop.engine.inbox
    receive = inbox.receive
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(inbox, "receive", lambda frames: receive([one for one in frames if "~" in sender_name(one[1])]))
        yield


def follower_and_leader(group):
    leader = until(group.nodes["a"].cluster.leader, "a leader")
    return next(name for name in group.peers if name != leader), leader


@pytest.mark.parametrize("command", ["close", "open"])
def test_a_lagging_member_does_not_attach_a_client_to_the_session_of_another_key(group, command):
    behind, ahead = follower_and_leader(group)
    with raw(group, "worker") as owner, raw(group, "other") as other:
        other.hello(behind)
        with lagging(group.nodes[behind]):
            session = other.session = open_session(owner, ahead)
            assert session not in group.nodes[behind]._caller.loop.engine.machine.sessions
            if command == "close":
                other.make(commands.close_session)
            else:  # the reply to this command would make the owner abandon its session
                other.unanswered[0] = encode_entry(commands.open_session(session, other.identity.name, 1, 10**9))
            other.send(behind, Attach(session, 0))
            other.start_over(behind)
            other.query(behind, "revision")
        other.query(behind, "revision", linearizable=True)
        other.start_over(behind)
        other.send(behind, Renew(session, 1))
        other.query(behind, "revision")
        group.nodes[behind].config["forwarded"] = True  # follows any command that the member has accepted
        assert other.attach(behind).state == OVER
        assert other.replies == {} and not other.all(Renewed)
        owner.hello(behind)
        assert owner.attach(behind).state == OPEN


def open_session(client, member):
    """Open the client's session, even if the leader changes meanwhile, and return its ID."""
    client.hello(member)
    client.unanswered[0] = encode_entry(commands.open_session(client.session, client.identity.name, 1, 300 * 10**9))

    def is_open():
        state = client.attach(member).state
        client.start_over(member)
        return state == OPEN

    client.until(is_open, "the session is open")
    return client.session


def test_the_owner_attaches_to_a_lagging_member(group):
    behind, ahead = follower_and_leader(group)
    with raw(group, "worker") as owner:
        with lagging(group.nodes[behind]):
            open_session(owner, ahead)
            owner.hello(behind)
            owner.send(behind, Attach(owner.session, owner.all(AttachResponse)[-1].index))
            owner.query(behind, "revision")
        assert owner.until(lambda: owner.all(AttachResponse, behind))[0].state == OPEN


def test_every_member_rejects_another_key_under_the_name_of_a_client(group):
    with worker(group, "a") as owner, owner.lock("held") as hold, raw(group, "other") as other:
        other.identity = other.identity._replace(name=owner._caller.owner)
        assert [name for name in group.peers if other.hello(name).state == ATTACHED] == []
        assert hold.held()


def test_a_key_cannot_use_the_name_of_a_local_client_without_a_key(group, directory):
    with (
        coord.open(data_dir=directory / "local", process="local", registry=None) as local,
        raw(group, "other") as other,
    ):
        other.identity = other.identity._replace(name=local._caller.owner)
        assert other.hello("a").state != ATTACHED


def test_two_keys_share_a_name_during_a_rotation(group):
    with worker(group, "a") as old, old.lock("held") as hold, worker(group, "a", "other") as new:
        new.config["other/k"] = 1
        assert old.config.get("other/k", linearizable=True) == 1 and hold.held()


def test_a_client_connects_without_a_leader_and_writes_once_there_is_one(group):
    for name in "bc":
        group.nodes[name].stop()
    until(lambda: group.nodes["a"].status().leader is None, "the leader is lost")
    with worker(group, "a") as client:
        written = client.config.put_async("k", 1)
        for name in "bc":
            group.start(name)
        written.result(timeout=MAX_WAIT)
