"""The interface that a member's components use to access the member. Use it only on the event loop thread.

A component that needs more, such as another component, extends this protocol in its own module.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from coord._client.counters import Counters
from coord._client.proposals import Outbox
from coord._consensus.machine.state_machine import Machine
from coord._consensus.raft.core import Core
from coord._consensus.wire.frame import Identity
from coord._consensus.wire.peer_messages import AnyMessage
from coord.options import Options


class MemberStatus(Protocol):
    """The status queries available to a member's components. `coord._member.status` implements them."""

    def quorum_ok(self) -> bool:
        """Return whether this member knows of a leader. On the leader, also require recent contact with a majority."""
        ...

    def age(self, now: float) -> float:
        """Return an upper bound on the staleness of the local state, in seconds."""
        ...

    def is_loading(self, now: float) -> bool:
        """Return whether reads must wait because this member has no data yet and its group is reachable."""
        ...

    def silence(self, name: str) -> float:
        """Return the seconds since the last message from member `name`, or infinity if there was none."""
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
    def status(self) -> MemberStatus: ...

    def send(self, to: str, message: AnyMessage) -> None:
        """Send a message to another member."""
        ...

    def defer(self, function: Callable[..., Any], *arguments: Any) -> None:
        """Call `function` at the end of this loop iteration."""
        ...

    def group_time(self) -> int:
        """Return this member's estimate of the current cluster time, in nanoseconds."""
        ...
