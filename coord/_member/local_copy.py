"""The interface to a state machine that applies a log in this process. It does not depend on how the log is stored.

`coord._features.calls.local_view` serves all reads through this interface.
"""

from typing import Protocol

from coord._client.age import Age
from coord._client.engine import Engine
from coord._client.watches import Watches
from coord._consensus.machine.state_machine import Machine
from coord.errors import Unavailable

#: Seconds for which the first plain read of a restarted process waits until its copy is up to date.
FIRST_COPY_SECONDS = 1.0


class CopyStatus(Protocol):
    """Reports whether the copy can be read. Any thread may call these methods."""

    def age(self, now: float) -> float:
        """Return an upper bound on the staleness of the copy, in seconds."""
        ...

    def is_loading(self, now: float) -> bool:
        """Return whether reads must wait because the copy has no data yet."""
        ...

    def loading_error(self) -> Unavailable: ...

    def lacks_majority(self) -> bool:
        """Return whether the log is known to be unavailable."""
        ...


class LocalCopy(Engine, Protocol):
    """An engine that has the whole replicated state. It answers a command only after applying it."""

    @property
    def machine(self) -> Machine: ...

    @property
    def watches(self) -> Watches: ...

    @property
    def freshness(self) -> Age: ...

    @property
    def status(self) -> CopyStatus: ...

    def group_time(self) -> int:
        """Return the estimated cluster time in nanoseconds."""
        ...
