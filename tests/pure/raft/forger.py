"""Forges nearly valid Raft messages, and checks the member that receives them."""

import random
from collections.abc import Callable
from typing import Any

from coord._consensus.raft.batch import COMMANDS, MEMBERSHIP, NOOP, Batch, encode_entry, make_batch
from coord._consensus.raft.core import Core
from coord._consensus.raft.membership import MemberRecord, Membership
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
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
    VoteRequest,
    VoteResponse,
)
from coord._consensus.raft.roles import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE
from support.raft_cluster import Member, incarnation_of

HUGE = (1 << 63) - 1


class Target(Member):
    """A member that accepts any bytes as a snapshot."""

    def _restored(self, index: int) -> list[tuple[int, str]]:
        return []


def befall(member: Member, step: Any) -> None:
    core = member.core
    if step == "time out":
        member.time_out()
    elif step == "heartbeat":
        member.wait(member.core.settings.heartbeat)
    elif step == "long wait":
        member.wait(5.0)
    elif step == "propose":
        member.propose("x", "y")
    elif step == "read":
        member.read(1)
    elif step == "transfer":
        core.transfer_leadership(member.now, "b")
    elif step == "peer gone":
        core.peer_gone(member.now, core.leader or "b")
    elif step == "sync":
        member.hold_disk = False
        member.sync()
    elif step == "hold disk":
        member.hold_disk = True
    elif step == "snapshot":
        if core.applied > core.log.base and (core.snapshot is None or core.applied > core.snapshot.index):
            member.snapshot()
    else:
        sender, message, odd = step
        member.receive(sender, message, incarnation=incarnation_of(sender) + (odd == 0))
    member.work()


def followers(core):
    return core.leading.progress.values() if core.leading else ()


def check(member: Member, term: int, commit: int) -> None:
    core = member.core
    assert core.role in (FOLLOWER, PRE_CANDIDATE, CANDIDATE, LEADER)
    assert term <= core.term
    assert commit <= core.commit <= core.log.last_index
    assert core.applied <= core.handed <= core.commit
    assert core.log.persisted <= core.log.last_index
    assert core.log.ends_batch(core.commit)
    for progress in followers(core):
        assert progress.match < progress.next <= core.log.last_index + 1
        assert progress.inflight_bytes == sum(size for _, size, _ in progress.inflight)


class Forger:
    """Makes messages that are nearly right for `core`."""

    def __init__(self, rng: random.Random, core: Core) -> None:
        self.rng = rng
        self.core = core

    def index(self) -> int:
        core, rng = self.core, self.rng
        near = [core.log.last_index, core.commit, core.log.base, core.verified, core.log.persisted, rng.randrange(12)]
        near += [progress.next - 1 for progress in followers(core)]
        near += [core.snapshot.index] if core.snapshot else []
        near += [core.pull.held, core.pull.meta.index] if core.pull else []
        return HUGE if rng.random() < 0.02 else max(0, rng.choice(near) + rng.choice([0, 0, 0, 0, 1, 1, 2, -1]))

    def term(self) -> int:
        core, rng = self.core, self.rng
        return max(0, rng.choice([core.term] * 12 + [core.term + 1] * 2 + [core.term - 1, core.log.last_term]))

    def round(self) -> int:
        newest = self.core.leading.rounds.newest if self.core.leading else 0
        return max(0, newest + self.rng.choice([0, 0, 1, 2, -1, -2]))

    def membership(self) -> Membership:
        rng = self.rng
        names = [name for name in "abcd" if rng.random() < 0.8]
        return Membership(
            {
                name: MemberRecord("ipc://x", rng.randrange(2) * incarnation_of(name), rng.random() < 0.8)
                for name in names
            },
            rng.randrange(3),
        )

    def run(self, previous: int, term: int) -> list[Batch]:
        rng, found = self.rng, []
        first = previous + 1
        for _ in range(rng.choice([0, 1, 1, 2, 3])):
            term = min(max(term, 0) + rng.choice([0, 0, 0, 1]), HUGE) if rng.random() < 0.7 else self.term()
            kind = rng.choice([COMMANDS, COMMANDS, COMMANDS, NOOP, MEMBERSHIP])
            entries = [encode_entry(b"x")] * rng.choice([1, 1, 2, 3])
            if kind == MEMBERSHIP and rng.random() < 0.9:
                entries = [encode_entry(self.membership().encode())]
            found.append(make_batch(kind, term, first, rng.choice([0, 5, HUGE]), entries, len(entries)))
            first = found[-1].last + 1
        return found

    def append(self) -> Append:
        previous = self.index() if self.rng.random() < 0.5 else self.core.log.last_index
        known = self.core.log.term_at(previous)
        term = self.term() if known is None or self.rng.random() < 0.1 else known
        return Append(self.term(), previous, term, self.index(), self.round(), self.run(previous, term))

    def meta(self) -> SnapshotMeta:
        if self.core.pull is not None and self.rng.random() < 0.7:
            return self.core.pull.meta
        index = self.index()
        size = self.rng.choice([0, 1, 4, 4, 9, HUGE])
        membership_index = self.rng.choice([0, index, self.index()])
        return SnapshotMeta(index, self.term(), self.index(), self.membership(), membership_index, size, b"", 0)

    def message(self) -> Message:
        rng = self.rng

        def flag() -> bool:
            return rng.random() < 0.5

        priority = rng.choice([-1, 0, 0, 1])
        makers: list[Callable[[], Message]] = [
            lambda: VoteRequest(self.term() + flag(), self.index(), self.term(), flag(), flag(), priority),
            lambda: VoteResponse(self.term() + flag(), flag(), flag()),
            self.append,
            self.append,
            self.append,
            lambda: AppendResponse(self.term(), flag(), self.index(), self.round(), self.index(), self.term(), flag()),
            lambda: AppendResponse(self.term(), flag(), self.index(), self.round(), self.index(), self.term(), flag()),
            lambda: Heartbeat(self.term(), self.index(), self.round()),
            lambda: LeaderPersisted(self.term(), self.index()),
            lambda: HeartbeatResponse(self.term(), self.round(), self.index(), flag()),
            lambda: ReadRequest(self.term(), rng.randrange(3)),
            lambda: ReadResponse(self.term(), self.core.forwarded.number + 1 - rng.randrange(3), self.index()),
            lambda: Propose(self.term(), rng.randrange(2), rng.randrange(3), [encode_entry(b"p")] * rng.randrange(3)),
            lambda: ProposeResponse(self.term(), rng.randrange(2), self.index(), flag()),
            lambda: TimeoutNow(self.term(), self.core.log.last_index - flag() + 0),
            lambda: TransferRefused(self.term(), "because"),
            lambda: SnapshotOffer(self.term(), self.round(), self.meta()),
            lambda: SnapshotPull(self.term(), self.index(), self.index()),
            lambda: SnapshotChunk(self.term(), self.index(), self.index(), b"1234"[: rng.randrange(5)]),
        ]
        return rng.choice(makers)()


EVENTS = [
    "time out",
    "heartbeat",
    "long wait",
    "propose",
    "read",
    "transfer",
    "peer gone",
    "sync",
    "hold disk",
    "snapshot",
]
