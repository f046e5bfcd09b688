"""Postpones the first interrupt of a commit, so that the commit can finish its prepared branches."""

from collections.abc import Callable

from coord._platform.interrupts import interrupt_in

#: Seconds for which an interrupted commit waits for the group.
RESOLVE_SECONDS = 2.0


class Interruption:
    """Holds an exception such as KeyboardInterrupt, SystemExit or a signal handler's error until the commit ends."""

    def __init__(self) -> None:
        self.error: BaseException | None = None

    def postpone(self, error: BaseException) -> bool:
        """Keep the interrupt in `error`, and return whether there is one. A second interrupt is raised instead."""
        interrupt = as_interrupt(error)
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


def as_interrupt(error: BaseException) -> BaseException | None:
    """Return the exit or the signal handler's exception in `error`, or None."""
    return interrupt_in(error) if isinstance(error, Exception) else error
