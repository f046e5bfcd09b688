"""What the parts of a member may use of the member as a whole. On the loop's thread.

A part that needs more, for instance another part, says so in its own module.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from coord.engine.counters import Counters
from coord.engine.proposals import Outbox
from coord.machine.state_machine import Machine
from coord.options import Options
from coord.raft.core import Core
from coord.wire.frame import Identity
from coord.wire.peer_messages import AnyMessage


class Status(Protocol):
    """The queries of `coord.member.status` that other parts use."""

    def quorum_ok(self) -> bool:
        """As far as this member knows: there is a leader, and if it is this one, a majority follows it."""
        ...

    def age(self, now: float) -> float:
        """Return an upper bound on the staleness of the local state, in seconds."""
        ...

    def is_loading(self, now: float) -> bool:
        """Return whether reads must wait: this member has no data yet, and its group can be reached."""
        ...

    def silence(self, name: str) -> float:
        """Seconds since member `name` was last heard from; infinite when never."""
        ...


class MemberContext(Protocol):
    now: float

    @property
    def identity(self) -> Identity: ...

    @property
    def options(self) -> Options: ...

    @property
    def counters(self) -> Counters: ...

    @property
    def core(self) -> Core: ...

    @property
    def machine(self) -> Machine: ...

    @property
    def outbox(self) -> Outbox: ...

    @property
    def status(self) -> Status: ...

    def send(self, to: str, message: AnyMessage) -> None:
        """To another member."""
        ...

    def defer(self, function: Callable[..., Any], *arguments: Any) -> None:
        """Call it at the end of this turn."""
        ...

    def group_time(self) -> int:
        """Cluster time as this member knows it now, nanoseconds."""
        ...
