"""Regression tests for membership changes, each a scenario with its correct outcome.

A strict xfail marks a known defect, and gives the reason.
"""

import errno
from dataclasses import replace
from typing import Any

import pytest

import coord
from coord._consensus.machine import commands
from coord._consensus.raft.membership import ADD, REMOVE, REPLACE, MemberChange, MemberRecord, Membership
from coord._consensus.raft.membership_changes import changed_by, objection
from coord._consensus.raft.messages import Append, AppendResponse, Heartbeat, Introduce, Unknown
from coord._consensus.raft.roles import LEADER
from coord._consensus.raft.sender_check import incarnation_of as incarnation_to
from coord._consensus.wire.frame import Identity
from coord._consensus.wire.peer_codec import MEMBERSHIP_BYTES_MAX, decode, encode
from coord._consensus.wire.peer_messages import ChangeRequest
from coord._consensus.wire.version import NEWEST
from coord._member.membership_requests import MembershipRequest
from coord.errors import CoordError
from coord.testing.hardware import StartArguments, address_of
from coord.testing.process import SimProcess
from coord.testing.simulation import Simulation
from pure.raft.changing_groups import ask, group, start_joiner, voters
from support.raft_cluster import Cluster, Member, incarnation_of, membership_batch

PINNED = Membership(
    {name: MemberRecord(f"ipc://{name}", incarnation_of(name), voter=True) for name in "abc"}, group_number=7
)
OPTIONS = replace(coord.Options(), heartbeat=0.05, election_timeout=(0.3, 0.6), snapshot_entries=200)


# ---------------------------------------------------------------------------------------------------------------------
# The core.


def test_a_final_membership_entry_that_only_the_removed_leader_has_does_not_stop_the_group() -> None:
    """The removed leader must campaign, because "b" needs its vote but has a shorter log (dissertation 4.2.2).

    "a" leads "a" and "b", and is being removed. It crashes while its last entry is only on its own disk.
    """
    cluster = group("a", "b")
    leader = cluster["a"]
    assert ask(leader, REMOVE, "a", cluster=cluster).index
    joint = leader.core.history.latest_index
    cluster.collect()
    cluster.network.clear()
    # "b" receives the joint membership, but nothing after it.
    follower = cluster["b"]
    for batch in leader.core.log.between(follower.core.log.last_index + 1, joint):
        follower.core.append(batch)
    follower.work()
    follower.outbox.clear()
    leader.receive("b", AppendResponse(leader.core.term, True, joint, leader.core.leading.rounds.newest))
    assert leader.core.commit == joint and leader.core.quorums == (("b",),), "the final entry was not appended"
    cluster.collect()
    cluster.network.clear()
    for name in "ab":
        cluster.crash(name)
    for name in "ab":
        cluster.restart(name)
    cluster.run(60.0)
    assert any(member.core.is_established_leader for member in cluster.members.values()), "no leader was elected"


def test_a_final_membership_entry_that_only_the_removed_follower_has_does_not_stop_the_group() -> None:
    """Three of four members survive: a majority of the old voters, which includes a majority of the new ones."""
    cluster = group("a", "b", "c", "d")
    leader = cluster["a"]
    cluster.cut |= {("b", "a")}
    assert ask(leader, REMOVE, "b", cluster=cluster).index
    assert leader.core.membership.outgoing, "the change is already complete"
    # Only "b" receives the final entry.
    heard = dict.fromkeys("cd", 0)

    def watch(sender: str, send: object, arrives: bool) -> None:
        if sender == "a" and leader.core.membership.outgoing == ():
            cluster.cut.update({("a", "c"), ("a", "d")})
        heard.update({name: cluster[name].core.log.last_index for name in "cd"})

    cluster.on_message = watch
    cluster.run(0.5)
    assert cluster["b"].core.log.last_index > max(heard.values()), "c or d also has the final entry"
    cluster.crash("a")
    cluster.heal()
    cluster.run(60.0)
    assert any(cluster[name].core.is_established_leader for name in "bcd"), "no leader was elected"


@pytest.mark.xfail(strict=True, reason="the price of founding by a majority; `expect` of all rules it out")
def test_a_disk_lost_before_all_members_recorded_it_loses_no_committed_entry() -> None:
    """Only one of three disks is lost and no member is replaced, but an entry that "a" and "c" committed is lost.

    "c" started after the bootstrap, and "b" has not received its incarnation.
    """
    cluster = Cluster("a", "b", "c")
    cluster.crash("c")
    cluster.run(10.0)
    first = cluster.leader().name
    other = "b" if first == "a" else "a"
    cluster.restart("c")
    cluster.cut |= {(first, other), (other, first), ("c", other), (other, "c")}
    cluster.run(0.5)
    index = cluster[first].propose("x")
    cluster.run(0.5)
    assert cluster[first].core.commit >= index > 0
    cluster.heal()
    for name in "abc":
        cluster.crash(name)
    cluster.members["c"] = Member("c", "abc", cluster.settings, incarnation=1099, now=cluster.now)
    cluster.down.discard("c")
    cluster.restart(other)
    cluster.run(20.0)
    assert cluster[other].core.role != LEADER, "it leads without a committed entry"


def test_a_member_that_responded_long_ago_is_probed_again_before_a_removal() -> None:
    cluster = group("a", "b", "c")
    leader = cluster["a"]
    assert ask(leader, REMOVE, "b").again, "decided without probing the members"
    cluster.run(60.0)
    cluster.crash("c")
    cluster.run(10.0)
    verdict = ask(leader, REMOVE, "b", cluster=cluster)
    assert verdict.index == 0, "the remaining quorum would need a dead member"


def test_a_member_that_died_after_its_response_is_probed_again_before_a_removal() -> None:
    cluster = group("a", "b", "c")
    leader = cluster["a"]
    assert ask(leader, REMOVE, "b").again, "decided without probing the members"
    cluster.run(0.5)
    cluster.crash("c")
    cluster.run(5.0)
    verdict = ask(leader, REMOVE, "b", cluster=cluster)
    assert verdict.index == 0, "the remaining quorum would need a dead member"


def test_the_memory_of_abandoned_changes_is_bounded() -> None:
    cluster = group("a", "b", "c")
    leader = cluster["a"]
    for number in range(2000):
        change = MemberChange(REMOVE, "b", leader.core.history.latest_index, f"ipc://{number}")
        assert leader.core.change_members(leader.now, change).again
    assert len(leader.core.leading.requested_changes) < 1000


def test_two_competing_changes_do_not_starve_each_other() -> None:
    cluster = group("a", "b", "c", "d", "e")
    leader = cluster["a"]
    made = []
    for _ in range(100):
        for name in "de":
            change = MemberChange(REMOVE, name, leader.core.history.latest_index, f"ipc://{name}")
            if leader.core.change_members(leader.now, change).index:
                made.append(name)
            cluster.run(leader.core.settings.heartbeat / 2)
    assert made, "no change was made in 100 heartbeats, although all members responded"


def test_a_name_that_is_added_again_immediately_gets_an_introduction() -> None:
    cluster = group("a", "b", "c")
    leader = cluster["a"]
    cluster.crash("c")
    assert ask(leader, REMOVE, "c", cluster=cluster).index
    cluster.run(0.3)
    assert voters(leader) == ("a", "b")
    leader.done.clear()
    assert ask(leader, ADD, "c", cluster=cluster).index
    assert leader.core.leading.progress["c"].match == 0, "the new disk inherited the old one's match index"
    cluster.run(10.0)
    assert any(command.to == "c" for command in leader.all(Introduce)), "the new member got no introduction"


def test_a_leader_that_is_replaced_is_not_its_own_successor() -> None:
    cluster = group("a", "b", "c")
    for _ in range(3):
        # A leader that is asked to replace itself transfers leadership first.
        assert ask(cluster["a"], REPLACE, "a").again
        cluster.run(1.0)
    assert ask(cluster.leader(), REPLACE, "a", cluster=cluster).index
    cluster.run(2.0)
    cluster.crash("a")
    start_joiner(cluster, "a", incarnation=77)
    cluster.run(6.0)
    assert cluster.leader().core.membership.members["a"].incarnation == 77


def test_a_learner_that_is_replaced_is_not_its_own_successor() -> None:
    cluster = group("a", "b", "c")
    leader = cluster["a"]
    ask(leader, ADD, "d", learner=True, cluster=cluster)
    start_joiner(cluster, "d")
    cluster.run(3.0)
    assert ask(leader, REPLACE, "d", cluster=cluster).index
    cluster.run(3.0)
    assert leader.core.membership.members["d"].incarnation != incarnation_of("d")


def test_every_membership_fits_in_a_snapshot_offer() -> None:
    membership = Membership({"a": MemberRecord("tcp://a:1", 1)}, 7)
    for number in range(200):
        name = f"member-{number:03}.rack-17.zone-b.region-eu.example.internal"
        change = MemberChange(ADD, name, 0, f"tcp://{name}.{'cluster-of-a-company.' * 5}example.com:7000")
        if not objection(membership, change):
            membership = changed_by(membership, change)
    assert len(membership.encode()) <= MEMBERSHIP_BYTES_MAX


# ---------------------------------------------------------------------------------------------------------------------
# Complete members in the simulation.


def test_refusals_count_only_while_they_are_repeated() -> None:
    """Refusals by two lagging members at very different times must not add up to a majority."""
    core = group("a", "b", "c")["b"].core
    assert core.belonged
    for name in "ac":
        core.refused_by(core.now, name, incarnation_of(name), "no")
    assert not core.removed, "refusals count although the member follows a leader"
    core.peer_gone(core.now, "a")
    assert core.leader is None
    long_after = core.now + 10 * core.settings.election_timeout[1]
    for now, name in ((core.now, "a"), (long_after, "c"), (long_after, "stranger")):
        core.refused_by(now, name, incarnation_of(name), "no")
        assert not core.removed
    core.refused_by(long_after, "a", incarnation_of("a"), "no such member")
    assert "a majority of the group has rejected 'b': no such member" in core.removed


class Harness(Simulation):
    """Members in virtual time, on a network without random faults."""

    def __init__(self, names: str) -> None:
        super().__init__(1, tuple(names), dict.fromkeys(names, OPTIONS))
        for name in names:
            self.start(name)
        assert self.run_until(lambda: self.leading(), self.timeline.now + 10)
        self.wait(2.0)

    def wait(self, seconds: float) -> None:
        self.run_until(lambda: False, self.timeline.now + seconds)

    def leading(self) -> list[SimProcess]:
        return [process for process in self.alive() if process.replica.core.is_established_leader]

    def leader(self) -> SimProcess:
        return max(self.leading(), key=lambda process: process.replica.core.term)

    def follower(self) -> SimProcess:
        leader = self.leader()
        return max((process for process in self.alive() if process is not leader), key=lambda process: process.name)

    def want(self, process: SimProcess, kind: str, name: str, address: str) -> list[CoordError | None]:
        """Request a change from `process`. Return a list that will receive the outcome."""
        told: list[CoordError | None] = []
        request = MembershipRequest(kind, name, address, False, False, told.append)
        process.calls.append(lambda: process.replica.membership_requests.begin(request))
        self.schedule_iteration(process, self.timeline.now)
        return told

    def made(self, kind: str, name: str, address: str = "") -> None:
        told = self.want(self.leader(), kind, name, address)
        assert self.run_until(lambda: told, self.timeline.now + 5) and told == [None], f"{kind} {name}: {told}"

    def start_elsewhere(self, member: str) -> None:
        """Start `member` with a fresh disk at a new address."""
        peers = {**self.addresses, member: address_of("elsewhere")}
        self.add_place("elsewhere", member, OPTIONS, StartArguments(peers, join=True))
        self.start("elsewhere")

    def votes(self, member: str) -> bool:
        record = self.leader().replica.core.membership.members.get(member)
        return record is not None and record.voter


def test_members_started_before_they_are_added_do_not_bootstrap_their_own_group() -> None:
    """`Cluster.add` allows starting a member first, with the current members and itself as its peers."""
    harness = Harness("a")
    peers = {name: address_of(name) for name in "abc"}
    for name in "bc":
        harness.add_place(name, name, OPTIONS, StartArguments(peers))
        harness.start(name)
    harness.wait(3.0)
    assert [process.name for process in harness.leading()] == ["a"]


def test_members_that_a_group_refused_do_not_bootstrap_another() -> None:
    """Two of three disks are lost together. The third member has all data, and refuses the new ones before it dies."""
    harness = Harness("abc")
    peers = {"a": address_of("a"), "b": address_of("b2"), "c": address_of("c2")}
    for name in "bc":
        harness.kill(name, power=False)
        harness.add_place(f"{name}2", name, OPTIONS, StartArguments(peers))
        harness.start(f"{name}2")
    harness.wait(0.5)
    harness.kill("a", power=False)
    harness.wait(30.0)
    assert not harness.leading()
    harness.start("a")
    harness.wait(5.0)
    assert not harness.leading(), "one of three members became leader"


def test_a_name_added_again_is_dialled_at_its_new_address() -> None:
    harness = Harness("abc")
    gone = harness.follower().name
    harness.kill(gone, power=False)
    harness.wait(1.0)
    harness.start(gone)
    harness.wait(1.0)
    harness.kill(gone, power=False)
    harness.made(REMOVE, gone)
    harness.wait(3.0)
    harness.made(ADD, gone, address_of("elsewhere"))
    harness.start_elsewhere(gone)
    harness.wait(20.0)
    assert harness.votes(gone), f"the leader dials {harness.leader().replica.joining.peers()[gone]}"


def test_an_address_that_was_added_later_wins_over_the_peers_of_an_older_start() -> None:
    harness = Harness("abc")
    gone = harness.follower().name
    harness.kill(gone, power=False)
    harness.made(REMOVE, gone)
    harness.wait(3.0)
    for name in sorted({*"abc"} - {gone}):
        harness.kill(name, power=False)
        harness.start(name)
        harness.wait(2.0)
    harness.made(ADD, gone, address_of("elsewhere"))
    harness.start_elsewhere(gone)
    harness.wait(20.0)
    assert harness.votes(gone), f"the leader dials {harness.leader().replica.joining.peers()[gone]}"


def test_a_leader_may_be_replaced_at_another_address() -> None:
    harness = Harness("abc")
    gone = harness.leader().name
    told = harness.want(harness.follower(), REPLACE, gone, address_of("elsewhere"))
    assert harness.run_until(lambda: told, harness.timeline.now + 10)
    assert told == [None]
    harness.kill(gone, power=False)
    harness.wait(3.0)
    harness.start_elsewhere(gone)
    harness.wait(15.0)
    assert harness.votes(gone), f"the leader dials {harness.leader().replica.joining.peers()[gone]}"


def test_a_replacement_that_never_reached_a_leader_is_not_reported_as_done() -> None:
    harness = Harness("abc")
    harness.made(ADD, "d", address_of("d"))
    leader, asked = harness.leader(), harness.follower()
    harness.cut([(asked.name, leader.name)])
    told = harness.want(asked, REPLACE, "d", address_of("elsewhere"))
    harness.wait(0.3)
    harness.made(ADD, "e", address_of("e"))
    harness.wait(1.0)
    assert leader.replica.core.membership.members["d"].address == address_of("d")
    assert told != [None], "the replacement was reported as done"


def test_a_change_made_and_undone_while_its_requester_was_partitioned_is_not_repeated() -> None:
    harness = Harness("abc")
    asked = harness.follower()
    told = harness.want(asked, ADD, "d", address_of("d"))
    assert harness.run_until(lambda: "d" in harness.leader().replica.core.membership.members, harness.timeline.now + 5)
    harness.cut([(other.name, asked.name) for other in harness.alive() if other is not asked])
    harness.wait(1.0)
    harness.made(REMOVE, "d")
    for number in range(2 * OPTIONS.snapshot_entries):
        leader = harness.leader()
        leader.propose(commands.put, (f"k{number}", b"\xc0"), lambda reply: None)
        if number % 100 == 0:
            harness.wait(0.1)
    harness.wait(2.0)
    assert not told, "the requester already has an outcome"
    harness.heal()
    assert harness.run_until(lambda: told, harness.timeline.now + 20)
    harness.wait(2.0)
    assert isinstance(told[0], coord.OutcomeUnknown)
    assert "d" not in harness.leader().replica.core.membership.members


def test_a_change_request_older_than_a_refused_one_is_not_applied() -> None:
    """The caller was already notified that nothing was changed."""
    harness = Harness("abc")
    leader, asked = harness.leader().replica, harness.follower().replica
    answers: list[Any] = []
    leader.send = lambda to, message: answers.append(message)
    first = ChangeRequest(leader.core.term, 7, MemberChange(REMOVE, "nobody", leader.core.history.latest_index))
    leader.inbox._step(asked.identity, first)
    before = leader.core.history.latest_index
    # An earlier request of the same process arrives late.
    leader.inbox._step(
        asked.identity, ChangeRequest(leader.core.term, 6, MemberChange(ADD, "e", before, address_of("e")))
    )
    assert [(answer.index, answer.again) for answer in answers] == [(0, False), (0, True)]
    leader.inbox._step(
        asked.identity, ChangeRequest(leader.core.term, 8, MemberChange(ADD, "e", before, address_of("e")))
    )
    assert answers[-1].index > before


def test_a_leader_whose_replacement_did_not_commit_is_answered() -> None:
    member = Member("c", "abc")
    member.receive("a", Append(1, 0, 0, 0, 1, [membership_batch(1, 1, PINNED)]))
    member.receive("a", Append(1, 1, 1, 1, 2, []))
    change = MemberChange(REPLACE, "b", 1, "ipc://elsewhere")
    member.receive("a", Append(1, 1, 1, 1, 3, [membership_batch(1, 2, changed_by(PINNED, change))]))
    assert member.core.membership.placeholders
    member.receive("b", Heartbeat(2, 1, 1))
    assert member.core.leader == "b"
    assert incarnation_to(member.core, "b") == incarnation_of("b")


def test_the_protocol_version_of_another_incarnation_is_ignored() -> None:
    harness = Harness("abc")
    leader, name = harness.leader().replica, harness.follower().name
    unknown_peer = leader.identity._replace(name=name, incarnation=12345, max_version=9)
    leader.inbox._step(unknown_peer, Heartbeat(leader.core.term, 0, 0))
    assert leader.core.max_versions[name] == NEWEST


def test_a_disk_too_full_for_the_group_number_does_not_stop_the_member() -> None:
    process = Harness("abc").follower()
    replica, kept, room = process.replica, list[tuple[int, int]](), list[bool]()

    def keep(number: int, fingerprint: int) -> None:
        if not room:
            raise OSError(errno.ENOSPC, "no room")
        kept.append((number, fingerprint))

    replica._full_disk._keep_group_number = keep
    replica.joining.keep_group(77, 78)
    replica._housekeep()
    assert replica.failure is None and not kept
    room.append(True)
    for _ in range(2):
        replica._housekeep()
    assert kept == [(77, 78)]


def test_an_unknown_peer_cannot_change_the_membership() -> None:
    harness = Harness("abc")
    leader = harness.leader().replica
    before = leader.core.history.latest_index
    unknown_peer = Identity("zz", 5, leader.identity.fingerprint, leader.identity.group_number)
    leader.inbox._step(unknown_peer, ChangeRequest(leader.core.term, 1, MemberChange(ADD, "zz", before, "ipc://zz")))
    assert leader.core.history.latest_index == before


def test_rejections_of_a_peer_from_another_group_are_rate_limited() -> None:
    harness = Harness("abc")
    replica = harness.leader().replica
    told: list[tuple[bytes, bytes]] = []
    unknown_peer = Identity("zz", 5, 1, 2)

    def reply(route: bytes, frame: bytes) -> bool:
        told.append((route, frame))
        return True

    replica.reply = reply

    def say(number: int, incarnation: int) -> None:
        sender = unknown_peer._replace(incarnation=incarnation)
        replica.inbox._receive(b"%d" % number, encode(sender, "x", Heartbeat(9, 0, 0)))

    for number in range(100):
        say(number, 5)
    ((route, frame),) = told
    assert route == b"0"
    answer = decode(frame, unknown_peer).message
    assert isinstance(answer, Unknown) and "knows no member 'zz'. The members are a, b, c" in answer.reason
    for number in range(1000):
        say(number, 6 + number)
    assert len(told) < 100
    harness.wait(1.0)
    told.clear()
    # A rejection gets no response, whether or not it was addressed to this member.
    for incarnation in (replica.identity.incarnation, 77):
        replica.inbox._receive(
            b"", encode(unknown_peer, replica.identity.name, answer, recipient_incarnation=incarnation)
        )
    assert told == []
    say(0, 5)
    assert len(told) == 1


def test_one_peer_from_another_group_does_not_get_a_member_refused() -> None:
    """A leaderless member records each rejection. It counts as refused only if the rest cannot form a majority."""
    harness = Harness("abc")
    process = harness.follower()
    replica, others = process.replica, sorted({*"abc"} - {process.name})

    def told_by(name: str) -> None:
        identity = replica.identity
        answer = encode(Identity(name, 5, 1, 2), identity.name, Unknown(9, "no"), recipient_incarnation=identity[1])
        replica.inbox._receive(b"", answer)

    for name in others:
        told_by(name)
    assert (replica.refusals.reason, replica.refusals.from_other_groups) == ("", {}), (
        "rejections count although the member follows a leader"
    )
    for name in others:
        harness.kill(name, power=False)
    assert harness.run_until(lambda: replica.core.leader is None, harness.timeline.now + 10)
    for _ in range(10):
        told_by(others[0])
    assert (replica.refusals.reason, replica.refusals.from_other_groups) == ("", {others[0]: "no"})
    told_by(others[1])
    assert replica.refusals.reason == "refused by no"
    for name in others:
        harness.start(name)
    assert harness.run_until(lambda: replica.core.leader is not None, harness.timeline.now + 10)
    assert (replica.refusals.reason, replica.refusals.from_other_groups) == ("", {}), "the rejections were not cleared"
