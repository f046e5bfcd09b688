"""Postpones the first interrupt of a commit, so that the commit can finish its prepared branches.

A prepared branch keeps its rows and tables locked. After a SIGTERM, there may be no process left to recover it.
"""

from __future__ import annotations

from collections.abc import Callable

from coord._platform.interrupts import interrupt_in
from coord._platform.logs import Log

_log = Log("coord.transactions")

#: Seconds for which an interrupted commit waits for the group.
RESOLVE_SECONDS = 2.0


class Interruption:
    """Holds an exception such as KeyboardInterrupt, SystemExit or a signal handler's error until the commit ends."""

    def __init__(self) -> None:
        self.error: BaseException | None = None

    def postpone(self, error: BaseException) -> bool:
        """Keep the interrupt in `error`, and return whether there is one. A second interrupt is raised instead."""
        interrupt = interrupt_in(error) if isinstance(error, Exception) else error
        if interrupt is None:
            return False
        earlier = self.error
        self.error = interrupt
        if earlier is not None:
            raise interrupt
        return True

    def run(self, step: Callable[[], object]) -> None:
        """Call `step`, and postpone its interrupt. Other errors propagate."""
        try:
            step()
        except BaseException as error:
            if not self.postpone(error):
                raise

    def reraise(self) -> None:
        if self.error is not None:
            raise self.error


def warn_about_unfinished(id: str, resources: list[str]) -> None:
    if resources:
        _log.warning(
            "Transaction %s was interrupted, and may still be prepared at %s. Its rows and tables stay locked until "
            "recovery finishes it. Keep or start a process that has called transactions.register() for each resource.",
            id,
            ", ".join(map(repr, resources)),
        )
