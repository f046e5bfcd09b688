"""A requested membership change and its outcome."""

from dataclasses import dataclass, field

from coord._consensus.raft.membership import MemberChange
from coord._member.membership_requests import MembershipRequest
from coord.testing.process import SimProcess


@dataclass(eq=False)
class Order:
    """A membership change that was requested through one member."""

    kind: str
    name: str
    process: SimProcess
    address: str = ""
    learner: bool = False
    force: bool = False
    #: The member's place after the change, and whether an existing disk there is replaced by an empty one.
    place: str = ""
    fresh: bool = True
    #: If true, the operator starts, stops and wipes nothing after the change has committed.
    only: bool = False
    request: MembershipRequest | None = None
    #: Whether the order was answered, and why it was refused, or "".
    answered: bool = False
    refused: str = ""
    #: The log index at which the change was made.
    made_at: int = 0
    #: Other orders that requested the same change, and may have caused it instead.
    others: list[Order] = field(default_factory=list)
    #: The index of the newest membership that the request was based on, and of the newest that its member knew to be
    #: committed when the order was given.
    expected: int = -1
    since: int = 0

    def __str__(self) -> str:
        return f"the order to {self.kind} {self.name!r}, given at {self.process.name}"

    def fate(self) -> str:
        return (
            f"it was refused with {self.refused!r}" if self.refused else f"it was already carried out at {self.made_at}"
        )

    def change(self) -> MemberChange:
        return MemberChange(self.kind, self.name, self.expected, self.address, self.learner, self.force)

    def is_told_to_force(self) -> bool:
        return self.request is not None and self.request.reason.endswith("or force it")
