"""Decides when a host's member moves from a thread to a helper process, because the application is CPU-bound."""

from collections.abc import Callable

from coord._backends.helper import Helper
from coord._backends.host_member import HostMember
from coord._logs.logs import Log
from coord._platform.gil import ContentionDetector
from coord._platform.spawn import Noticeable, SpawnError
from coord.errors import Unavailable

_log = Log("coord.host")

#: While the member runs on a thread, its process is checked for CPU-bound threads every `_CHECK_SECONDS`. When busy
#: checks outnumber idle checks by `_BUSY_CHECKS`, the member moves to a helper process.
_CHECK_SECONDS, _BUSY_CHECKS = 2.0, 5


class Mover:
    """Prepares the moves of one `Host`, which then stops the member and starts the helper."""

    def __init__(self, make_helper: Callable[[], Helper] | None) -> None:
        #: Returns an unstarted helper process. None if the member must stay on its thread.
        self.make_helper = make_helper
        #: Why the member did not move the last time, so that each reason is logged once.
        self._obstacle = ""

    def await_move(self, member: HostMember, timeout: float) -> Helper | None:
        """Block until this process is CPU-bound, and return a helper process that has loaded within `timeout` seconds.

        Return None if the member has to stay for now, for example because the extra process could interfere with the
        application. Raises CoordError if the member stops first.
        """
        assert self.make_helper is not None
        busy, detector = 0, ContentionDetector()
        while busy < _BUSY_CHECKS:
            member.wait_stopped(_CHECK_SECONDS)
            busy = busy + 1 if detector.is_contended() else max(0, busy - 1)
        if obstacle := member.obstacle_to_move():
            self._stay(member, obstacle)
            return None
        helper = self.make_helper()
        try:
            helper.load(timeout, detached=True)  # the member serves meanwhile
        except (SpawnError, Unavailable) as error:
            if not isinstance(error, Noticeable):  # a Noticeable error may be transient, so try again later
                self.make_helper = None
            self._stay(member, str(error))
            return None
        if obstacle := member.obstacle_to_move():  # loading takes seconds in a busy process
            helper.stop(0.0)
            self._stay(member, obstacle)
            return None
        return helper

    def _stay(self, member: HostMember, obstacle: str) -> None:
        if obstacle != self._obstacle:
            self._obstacle = obstacle
            _log.warning(
                "%s: CPU-bound threads of this process delay the member, but it stays on its thread: %s. Pass "
                'mode="process" to run it in a child process, or mode="thread" to silence this warning.',
                *(member.name, obstacle),
            )
