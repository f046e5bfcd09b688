"""The interface between a coordinator and its backend, which connects it to a group.

`coord._backends` implements the backends.
"""

from typing import Protocol

from coord._coordinator.health import Health
from coord._features.calls.status import Status


class Backend(Protocol):
    """Connects a coordinator to its group. It gives the `Caller` a running loop and a view of the group's state.

    Each method implements the public method of the same name.
    """

    @property
    def stop_seconds(self) -> float:
        """The time that `stop` has for closing if it has no timeout and no work is running."""
        ...

    @property
    def home(self) -> str | None: ...

    def start(self, timeout: float) -> None: ...

    def stop(self, timeout: float | None) -> None: ...

    def status(self) -> Status: ...

    def health(self) -> Health: ...
