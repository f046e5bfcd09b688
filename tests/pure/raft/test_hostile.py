"""No message makes the Raft core raise, in any state. The core ignores the message, processes it, or halts.

A field may have any value that the wire format allows. Hypothesis draws arbitrary values and shrinks failures. A seeded
forger draws values close to the member's own, which reach more branches.
"""

import random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coord._consensus.raft.batch import COMMANDS, MEMBERSHIP, NOOP, Batch, encode_entry, make_batch
from coord._consensus.raft.membership import MemberRecord, Membership, membership_of
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    LeaderPersisted,
    Message,
    Propose,
    ProposeResponse,
    ReadRequest,
    ReadResponse,
    SnapshotChunk,
    SnapshotMeta,
    SnapshotOffer,
    SnapshotPull,
    TimeoutNow,
    TransferRefused,
    Unknown,
    VoteRequest,
    VoteResponse,
)
from coord._consensus.raft.roles import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE
from coord._consensus.raft.settings import RaftSettings
from pure.raft.forger import EVENTS, HUGE, Forger, Target, befall, check
from support.raft_cluster import Disk, Member, batch, roles
from support.sample_sizes import seeds

numbers = st.integers(0, 9) | st.sampled_from([10, 20, HUGE - 1, HUGE])
terms = st.integers(0, 4) | st.sampled_from([5, HUGE])
flags = st.booleans()
payloads = st.lists(st.binary(max_size=3).map(encode_entry), min_size=1, max_size=3)


@st.composite
def memberships(draw: st.DrawFn) -> Membership:
    names = draw(st.lists(st.sampled_from("abcd"), unique=True))
    return Membership(
        {name: MemberRecord("ipc://x", draw(numbers), draw(flags)) for name in sorted(names)}, draw(numbers)
    )


@st.composite
def runs(draw: st.DrawFn) -> list[Batch]:
    """Batches that mostly follow each other, as the wire insists, and sometimes do not."""
    first, term = draw(st.integers(1, 9)), draw(terms)
    found: list[Batch] = []
    for _ in range(draw(st.integers(0, 3))):
        kind = draw(st.sampled_from([COMMANDS, COMMANDS, NOOP, MEMBERSHIP]))
        entries = draw(payloads)
        if kind == MEMBERSHIP and draw(flags):
            entries = [encode_entry(draw(memberships()).encode())]
        found.append(make_batch(kind, term, first, draw(numbers), entries, len(entries)))
        first = found[-1].last + 1 if draw(flags) or draw(flags) else draw(st.integers(1, 9))
        term = min(HUGE, term + draw(st.sampled_from([0, 0, 1])))
    return found


@st.composite
def appends(draw: st.DrawFn) -> Append:
    batches = draw(runs())
    adjacent = draw(flags) or draw(flags)
    previous = batches[0].first - 1 if batches and adjacent else draw(numbers)
    return Append(draw(terms), previous, draw(terms), draw(numbers), draw(numbers), batches)


metas = st.builds(
    SnapshotMeta, numbers, terms, numbers, memberships(), numbers, numbers, st.just(b"\0" * 32), st.just(0)
)

any_message: st.SearchStrategy[Message] = st.one_of(
    st.builds(VoteRequest, terms, numbers, terms, flags, flags, st.integers(-2, 2)),
    st.builds(VoteResponse, terms, flags, flags),
    appends(),
    st.builds(AppendResponse, terms, flags, numbers, numbers, numbers, terms, flags),
    st.builds(Heartbeat, terms, numbers, numbers),
    st.builds(LeaderPersisted, terms, numbers),
    st.builds(HeartbeatResponse, terms, numbers, numbers, flags),
    st.builds(ReadRequest, terms, numbers),
    st.builds(ReadResponse, terms, numbers, numbers),
    st.builds(Propose, terms, numbers, numbers, payloads | st.just([])),
    st.builds(ProposeResponse, terms, numbers, numbers, flags),
    st.builds(TimeoutNow, terms, numbers),
    st.builds(TransferRefused, terms, st.just("because")),
    st.builds(SnapshotOffer, terms, numbers, metas),
    st.builds(SnapshotPull, terms, numbers, numbers),
    st.builds(SnapshotChunk, terms, numbers, numbers, st.binary(max_size=4)),
    st.builds(Unknown, terms, st.just("because")),
)

#: Other events that may happen between messages.
events = st.sampled_from(
    ["time out", "heartbeat", "long wait", "propose", "read", "transfer", "peer gone", "sync", "hold disk", "snapshot"]
)

steps = st.lists(
    events | st.tuples(st.sampled_from("bbccad"), any_message, st.integers(0, 19)), min_size=1, max_size=30
)


@pytest.mark.parametrize(
    "knobs",
    [
        RaftSettings(),
        RaftSettings(lease_reads=True, max_inflight_messages=1, max_append_bytes=1, max_uncommitted_bytes=200),
    ],
    ids=["usual", "tight"],
)
@given(steps=steps, leading=flags, members=st.sampled_from(["abc", "ab"]))
@settings.get_profile("properties")
def test_no_message_makes_the_core_raise(knobs: RaftSettings, steps: list[Any], leading: bool, members: str) -> None:
    member = Target("a", members, knobs)
    if leading:
        member.lead()
        member.propose("1", "2")
    for step in steps:
        term, commit = member.core.term, member.core.commit
        befall(member, step)
        check(member, term, commit)
        if member.core.halted:
            assert member.work() == []
            break
    # Whatever happened is on disk, and a restart can read it.
    member.hold_disk = False
    member.sync()
    again = Target("a", members, knobs, disk=member.disk, now=member.now)
    check(again, member.core.term if not member.core.halted else 0, 0)


def forge(seed: int) -> Member:
    """Run one random sequence of forged messages and events, and check the member after each."""
    rng = random.Random(seed)
    tight = RaftSettings(lease_reads=True, max_inflight_messages=1, max_append_bytes=1, max_uncommitted_bytes=200)
    members = rng.choice(["abc", "abc", "ab", "abcd"])
    member = Target("a", members, rng.choice([RaftSettings(), tight]), seed=seed)
    core, forger, liar = member.core, Forger(rng, member.core), "b"
    for _ in range(60):
        term, commit = core.term, core.commit
        if rng.random() < 0.15:
            befall(member, rng.choice(EVENTS))
        elif rng.random() < 0.03 and core.role != LEADER:
            member.stand()
        else:
            liar = liar if core.leader is None else core.leader
            sender = liar if rng.random() < 0.8 and liar != "a" else rng.choice("bcd")
            befall(member, (sender, forger.message(), rng.randrange(40)))
        check(member, term, commit)
        if core.halted:
            break
    return member


def test_no_forgery_makes_the_core_raise() -> None:
    reached: set[str] = set()
    for seed in seeds(500):
        member = forge(seed)
        reached |= {type(command).__name__ for command in member.done}
        reached |= set(roles(member))
    # Forged messages that reach few commands and roles would prove little.
    assert reached >= {"Apply", "ReadOk", "ReadFailed", "StoreSnapshot", "InstallSnapshot", "SendSnapshot", "Halt"}
    assert reached >= {"MembershipChange", "ProposalsTaken", FOLLOWER, PRE_CANDIDATE, CANDIDATE, LEADER}


@given(message=any_message)
@settings.get_profile("properties")
def test_an_unknown_peer_changes_nothing(message: Message) -> None:
    member = Member("a", "abc").lead()
    before = (member.core.term, member.core.role, member.core.commit, member.core.log.last_index)
    sent = member.receive("x", message)
    assert [type(send.message) for send in sent] == ([] if isinstance(message, Unknown) else [Unknown])
    assert (member.core.term, member.core.role, member.core.commit, member.core.log.last_index) == before


@given(message=any_message)
@settings.get_profile("properties")
def test_a_message_under_the_members_own_name_is_ignored(message: Message) -> None:
    member = Member("a", "abc")
    member.time_out()
    before = (member.core.term, member.core.role, set(member.core.election.granted))
    assert member.receive("a", message) == []
    assert (member.core.term, member.core.role, member.core.election.granted) == before


def test_a_membership_without_voters_is_refused() -> None:
    member = Member("a", "abc")
    nobody = Membership({"a": MemberRecord("ipc://a", voter=False)}, 7)
    append = Append(1, 0, 0, 0, 1, [make_batch(MEMBERSHIP, 1, 1, 0, [encode_entry(nobody.encode())], 1)])
    assert member.receive("b", append) == []
    assert member.core.voters == ("a", "b", "c")
    assert member.core.membership == membership_of({name: f"ipc://{name}" for name in "abc"})


def test_batches_with_other_boundaries_than_the_logs_are_ignored() -> None:
    member = Member("a", "abc", disk=Disk(hard_state=HardState(2), batches=[batch(1, 1, "x"), batch(2, 2, "y", "z")]))
    # The first batch ends inside one of the member's and has the same term there. Still, both of the member's batches
    # conflict with it.
    member.receive("b", Append(2, 0, 0, 0, 1, [batch(2, 1, "x", "y"), batch(2, 3, "z", "w")]))
    assert [(one.first, one.last, one.term) for one in member.disk.batches] == [(1, 2, 2), (3, 4, 2)]
    # These batches match the log's terms, but not its batch boundaries.
    for wrong in ([batch(2, 1, "x")], [batch(2, 1, "x", "y", "z")]):
        assert member.receive("b", Append(2, 0, 0, 0, 1, wrong)) == []
    assert member.receive("b", Append(2, 1, 2, 0, 1, [batch(2, 2, "y")])) == []
    assert member.core.log.last_index == 4
