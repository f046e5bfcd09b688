"""The membership, as the log has it: who the members are, and who votes.

A membership takes effect when it is appended, not when it commits (dissertation 4.1), so a truncation can take it back:
`MembershipHistory` keeps those since the snapshot, and restores the one before (trap 24). The voters change through
joint consensus (4.3): while `outgoing` is not empty, a majority of each set must agree to everything.

What must not live here: quorum arithmetic (`coord.raft.quorum`), which changes may be made when
(`coord.raft.membership_changes`).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import msgpack

from coord.raft.batch import MEMBERSHIP, Batch

#: An incarnation not yet known. Real ones are random and never 0.
ANY = 0
#: As for a host's name; and what the first protocol version allows.
NAME_BYTES_MAX, SHORT_NAME_BYTES = 253, 63
#: The version in force in a group that has not agreed on another.
FIRST_PROTOCOL = 1
_PROTOCOL_LIMIT = 256

#: What `Change` can ask for.
ADD, PROMOTE, DEMOTE, REMOVE, REPLACE = "add", "promote", "demote", "remove", "replace"
CHANGES = (ADD, PROMOTE, REMOVE, REPLACE, DEMOTE)


@dataclass(slots=True, frozen=True)
class MemberRecord:
    address: str
    #: Random, minted when a data directory is formatted. A wiped disk comes back with another (trap 46).
    incarnation: int = ANY
    voter: bool = True
    #: A learner that is to vote as soon as it has caught up.
    promote: bool = False
    #: It was a voter and is being removed: it is among the outgoing voters only, and goes when they do.
    leaving: bool = False
    #: The newest version of the protocol it is known to speak; 0: not yet known.
    protocol: int = 0
    #: A learner that gave up its vote when it stopped, and asks for it again when it runs.
    away: bool = field(default=False, repr=False)

    @property
    def has_vote(self) -> bool:
        """Is it a voter, or still an outgoing one? While its incarnation is not known, only a founder has a vote."""
        return self.voter or self.leaving


@dataclass(slots=True, frozen=True)
class Membership:
    """The members by name, in name order, and the group's own random number (0 until the first leader sets it).

    A *ghost* keeps the place of a voter whose disk is lost until its successor has caught up. It counts as a voter that
    never answers, so the group needs as many of the other voters as before. Its id cannot be a member's name.
    """

    members: Mapping[str, MemberRecord]
    group_number: int = 0
    #: While the voters change: those before the change.
    outgoing: tuple[str, ...] = ()
    ghosts: tuple[str, ...] = ()
    #: The version of the protocol in force: all members speak it. Never falls.
    protocol: int = FIRST_PROTOCOL
    voters: tuple[str, ...] = field(init=False, compare=False, repr=False)
    #: The sets of voters; a majority of each must agree.
    quorums: tuple[tuple[str, ...], ...] = field(init=False, compare=False, repr=False)
    #: The incarnation of each member for which one is recorded and `has` accepts it.
    pinned: dict[str, int] = field(init=False, compare=False, repr=False)

    def __post_init__(self) -> None:
        voters = (*(name for name, member in self.members.items() if member.voter), *self.ghosts)
        object.__setattr__(self, "voters", voters)
        object.__setattr__(self, "quorums", (voters, self.outgoing) if self.outgoing else (voters,))
        recorded = ((name, member.incarnation) for name, member in self.members.items() if member.incarnation)
        object.__setattr__(self, "pinned", dict(member for member in recorded if self.has(*member)))

    def __hash__(self) -> int:
        return hash((tuple(self.members.items()), self.group_number, self.outgoing, self.ghosts, self.protocol))

    def electorate(self) -> list[str]:
        """Every member with a vote, in either set."""
        return [name for name, member in self.members.items() if member.voter or name in self.outgoing]

    def with_record(self, name: str, record: MemberRecord) -> Membership:
        """With that member added, or changed."""
        members = {**self.members, name: record}
        return replace(self, members={each: members[each] for each in sorted(members)})

    def with_incarnation(self, name: str, incarnation: int) -> Membership:
        return self.with_record(name, replace(self.members[name], incarnation=incarnation))

    def without(self, name: str) -> Membership:
        return replace(self, members={each: record for each, record in self.members.items() if each != name})

    def has(self, name: str, incarnation: int) -> bool:
        """Whether the member `name` with this very data directory is one of them, as far as is known."""
        record = self.members.get(name)
        if record is None:
            return False
        if (self.ghosts or self.outgoing) and ghost_of(name, incarnation) in (*self.ghosts, *self.outgoing):
            return False
        return record.incarnation in (ANY, incarnation)

    def encode(self) -> bytes:
        rows = [
            [name, m.address, m.incarnation, m.voter, m.promote, m.leaving, m.protocol, *([True] if m.away else [])]
            for name, m in self.members.items()
        ]
        encoded: bytes = msgpack.packb([self.group_number, rows, self.outgoing, self.ghosts, self.protocol])
        return encoded


class Change(NamedTuple):
    """A requested change of the membership. `expected`: the log index of the membership it was decided on. If another
    is in force, the change is refused, so that one sent twice is made once (trap 29)."""

    kind: str
    name: str
    expected: int
    #: ADD, REPLACE: the address that the other members connect to.
    address: str = ""
    #: ADD, DEMOTE, REPLACE: it is to stay a learner.
    learner: bool = False
    #: Make the change even if too few of the remaining voters have answered lately.
    force: bool = False


def ghost_of(name: str, incarnation: int) -> str:
    """The id of the ghost of `name` with that data directory. It has a space, which no member's name has."""
    return f"{name} {incarnation:016x}"


def is_name(name: str) -> bool:
    """Whether a member may have this name: 1 to 253 visible ASCII characters, no space, and no "~". Only clients' names
    have a "~", so that no message of a client is ever taken for a member's."""
    return name.isascii() and name.isprintable() and not {" ", "~"} & {*name} and 0 < len(name) <= NAME_BYTES_MAX


def is_long(name: str) -> bool:
    """Whether software that speaks only the first protocol version refuses this name."""
    return len(name) > SHORT_NAME_BYTES


def ghost_name(ghost: str) -> str:
    """The name of the member whose place that ghost keeps."""
    return ghost.partition(" ")[0]


def membership_of(addresses: Mapping[str, str]) -> Membership:
    """The membership a group starts with: all are voters, and no incarnation is known yet."""
    return Membership({name: MemberRecord(addresses[name]) for name in sorted(addresses)})


def read_membership(payload: bytes) -> Membership:
    """Decode `Membership.encode`'s bytes; ValueError for anything else."""
    try:
        decoded = msgpack.unpackb(payload, strict_map_key=True)
        group_number, rows, outgoing, ghosts, protocol = decoded
        members = {name: MemberRecord(*fields) for name, *fields in rows}
        membership = Membership(members, group_number, tuple(outgoing), tuple(ghosts), protocol)
    except (ValueError, TypeError, AttributeError, msgpack.UnpackException) as error:
        raise ValueError(f"not a membership: {error}") from error
    whole = len(members) == len(rows) and all(len(row) == 7 or (len(row) == 8 and row[7] is True) for row in rows)
    if not (whole and all(_is_record(*item) for item in members.items())):
        raise ValueError(f"not a membership: {rows!r}")
    if not _is_whole(membership):
        raise ValueError(f"not a membership: {decoded!r}")
    return membership


def _is_record(name: object, record: MemberRecord) -> bool:
    return (
        isinstance(name, str)
        and is_name(name)
        and isinstance(record.address, str)
        and type(record.incarnation) is int
        and 0 <= record.incarnation < 1 << 64
        and {type(record.voter), type(record.promote), type(record.leaving)} == {bool}
        and not (record.promote and record.voter)
        and not (record.away and (record.promote or record.has_vote))
        and type(record.protocol) is int
        and 0 <= record.protocol < _PROTOCOL_LIMIT
    )


def _is_whole(membership: Membership) -> bool:
    members, outgoing, ghosts = membership.members, membership.outgoing, membership.ghosts
    return (
        type(membership.group_number) is int
        and 0 <= membership.group_number < 1 << 64
        and type(membership.protocol) is int
        and 0 < membership.protocol < _PROTOCOL_LIMIT
        and all(isinstance(id, str) for id in (*outgoing, *ghosts))
        # The outgoing voters may still include a ghost that is gone from `ghosts`.
        and all(id in members or _is_ghost(id) for id in outgoing)
        and all(map(_is_ghost, ghosts))
        and len(set(outgoing)) == len(outgoing)
        and len(set(ghosts)) == len(ghosts)
        and any(member.voter for member in members.values())
        and not any(m.leaving and (m.voter or name not in outgoing) for name, m in members.items())
        # The members are sorted, so that equal memberships are equal bytes.
        and list(members) == sorted(members)
    )


def _is_ghost(id: str) -> bool:
    name, _, incarnation = id.partition(" ")
    return is_name(name) and len(incarnation) == 16 and set(incarnation) <= set("0123456789abcdef")


def membership_in(batch: Batch) -> Membership:
    """The membership a MEMBERSHIP batch sets; ValueError when its bytes are not one."""
    assert batch.kind == MEMBERSHIP
    (payload,) = batch.payloads()
    return read_membership(payload)


class MembershipHistory:
    """Every membership from the snapshot on, by the index that set it. The last one is in force."""

    def __init__(self, index: int, membership: Membership) -> None:
        self._entries: list[tuple[int, Membership]] = [(index, membership)]
        #: The one in force, and the index that set it. Kept, since they are asked for all the time.
        self.latest_index, self.latest = index, membership

    def electorate(self) -> set[str]:
        """Every member with a vote in any of them."""
        return {name for _, membership in self._entries for name in membership.electorate()}

    def names(self, name: str, incarnation: int) -> bool:
        """Has that data directory been the member `name` in any of them?"""
        records = (membership.members.get(name) for _, membership in self._entries)
        return any(record is not None and record.incarnation == incarnation for record in records)

    def append(self, index: int, membership: Membership) -> None:
        assert index > self.latest_index, f"membership at {index} after {self.latest_index}"
        self._entries.append((index, membership))
        self.latest_index, self.latest = self._entries[-1]

    def truncate_from(self, index: int) -> bool:
        """Forget memberships set at `index` or later; tell whether that changed the one in force."""
        before = len(self._entries)
        while len(self._entries) > 1 and self._entries[-1][0] >= index:
            self._entries.pop()
        self.latest_index, self.latest = self._entries[-1]
        return len(self._entries) != before

    def at(self, index: int) -> tuple[int, Membership]:
        """The membership in force at `index`, and the index that set it."""
        found = self._entries[0]
        for entry in self._entries:
            if entry[0] > index:
                break
            found = entry
        return found

    def between(self, low: int, high: int) -> list[tuple[int, Membership]]:
        """Those set after `low`, up to `high`."""
        if self.latest_index <= low:
            return []
        return [entry for entry in self._entries if low < entry[0] <= high]

    def after(self, index: int) -> tuple[int, Membership] | None:
        """The first membership set after `index`, and where."""
        return next((entry for entry in self._entries if entry[0] > index), None)

    def compact(self, index: int) -> None:
        """Keep only what a log that starts after `index` can still need."""
        kept = self.at(index)
        self._entries = [kept, *(entry for entry in self._entries if entry[0] > index)]

    def reset(self, index: int, membership: Membership) -> None:
        self._entries = [(index, membership)]
        self.latest_index, self.latest = index, membership
