"""What a member is transferring: leadership to another member, a snapshot from others, pieces of a snapshot to others.

What must not live here: the rules for each (`leadership_transfer`, `snapshot_transfer`).
"""

from __future__ import annotations

from dataclasses import dataclass, field

from coord.raft.messages import SnapshotMeta, SnapshotPull


@dataclass(slots=True, eq=False, repr=False)
class Transfer:
    target: str
    #: When the leader gives the transfer up: it takes no entries meanwhile, so this must not last.
    deadline: float
    told: bool = False


@dataclass(slots=True, eq=False, repr=False)
class Pull:
    """A snapshot that this member is pulling."""

    meta: SnapshotMeta
    #: Bytes kept so far; the next piece begins here.
    held: int
    #: When to ask next: for the next piece, or for the same one again, because it did not come.
    retry_at: float
    #: The driver is storing the piece at `held`, or looking up what is held: ask for nothing until that is done.
    storing: bool = False
    #: The term of the leader that offered it.
    term: int = 0
    #: The member asked last, and when; `asked`: it has not answered.
    source: str = ""
    asked_at: float = float("-inf")
    asked: bool = False
    #: Members that do not have this snapshot, or do not answer.
    without: set[str] = field(default_factory=set)
    #: Members whose bytes did not match the offer.
    bad: set[str] = field(default_factory=set)
    #: The members that gave the bytes held; "" for those that an earlier process left.
    givers: set[str] = field(default_factory=set)
    #: An earlier attempt did not match the offer: take all bytes from one member.
    alone: bool = False


@dataclass(slots=True, eq=False, repr=False)
class Handouts:
    """How many pieces a member has sent in this turn, and the requests that wait for the next."""

    turn: float = float("-inf")
    pieces: int = 0
    waiting: dict[str, SnapshotPull] = field(default_factory=dict)
