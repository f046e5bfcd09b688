"""A requested membership change and its outcome."""

from __future__ import annotations

from dataclasses import dataclass, field

from coord._consensus.raft.membership import MemberChange
from coord._member.membership_requests import MembershipRequest
from coord.testing.process import SimProcess


@dataclass(eq=False)
class Order:
    """One change, as asked for at one member."""

    kind: str
    name: str
    process: SimProcess
    address: str = ""
    learner: bool = False
    force: bool = False
    #: Where the member is to be at home from then on; with a new disk, if there is one.
    place: str = ""
    fresh: bool = True
    #: Nobody starts, stops or loses anything because it was carried out.
    only: bool = False
    request: MembershipRequest | None = None
    #: It was answered; why it was not carried out, or "".
    answered: bool = False
    refused: str = ""
    #: The index that carried it out.
    made_at: int = 0
    #: Others who may just as well have asked for what was made then.
    others: list[Order] = field(default_factory=list)
    #: The newest membership it was asked for on; and the newest that its member knew to be committed when it was given.
    expected: int = -1
    since: int = 0

    def __str__(self) -> str:
        return f"the order to {self.kind} {self.name!r}, given at {self.process.name}"

    def fate(self) -> str:
        return f"it was told {self.refused!r}" if self.refused else f"it was carried out at {self.made_at} already"

    def change(self) -> MemberChange:
        return MemberChange(self.kind, self.name, self.expected, self.address, self.learner, self.force)

    def is_told_to_force(self) -> bool:
        return self.request is not None and self.request.reason.endswith("or force it")
