"""Keeps a command connected while the member of a data directory moves from one worker to another.

The storage modules are imported only when needed, so that a command for a running member starts quickly.
"""

import os
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Any

from coord._backends.control.client import ControlClient, Unreachable, control_address
from coord._backends.control.errors import CommandError
from coord._backends.control.protocol import TruncatedFrame
from coord._platform.clock import clock
from coord._platform.platforms import RESET_MEANS_UNREAD
from coord.cli.output import zoned_time
from coord.errors import ErrorKind
lazy from coord._backends.start_error import StartError, read_start_error

#: Starts the name of the liveness lock of a member that a command runs.
STANDBY_PREFIX = "coord-standby-"
#: Seconds to wait for the next worker to run the member.
_TAKEOVER_SECONDS = 10.0
#: Seconds after the exit of the last worker during which its replacement may still be importing the application.
_RESTART_SECONDS = 5.0
#: Seconds to wait for a member that has just started to find the leader.
_CATCH_UP_SECONDS = 3.0
_POLL_SECONDS = 0.05

#: The operations that change nothing, and whose response is small enough to be buffered.
_READS = frozenset(
    """status problems health settings history get ls items entries recent_records read_settings local_settings
    write_limits locks elections sessions transactions transaction register_get registers hash""".split()  # noqa: SIM905
)
#: The operations that make at most one write. If they fail with ClosedError, they had no effect.
_ATOMIC = frozenset(("put", "delete", "delete_keys", "delete_together", "commit", "write_settings", "revoke"))
#: The remaining operations that change nothing. They can be repeated until their first item has arrived.
_STREAMS = frozenset(("watch", "snapshot", "move_keys"))


class StartFailed(Unreachable):
    """No member is running in a data directory, because its last start failed."""

    def __init__(self, path: str, failure: StartError) -> None:
        self.path, self.failure = path, failure
        #: Follows an article.
        self.reason = f"member failed to start at {zoned_time(failure.at)}: {failure.error}"
        super().__init__(f"no member is listening in {path}. Its {self.reason}")


def is_shared(path: str) -> bool:
    """Return whether workers have used the data directory `path`. The member of a `Node` never moves."""
    from coord._consensus.storage.directory import GITIGNORE

    return os.path.exists(os.path.join(path, GITIGNORE))


def is_standby(path: str) -> bool:
    """Return whether a `coord` command, rather than the application, is running the member in `path`."""
    return any(STANDBY_PREFIX in name for name in os.listdir(path))


def has_live_worker(path: str) -> bool:
    """Return whether a worker is using the data directory `path`, even if no member is listening there."""
    from coord._consensus.storage import liveness

    return liveness.has_worker(path)


def expects_member(path: str, *, awaits_restart: bool = True) -> bool:
    """Return whether a worker is likely to run the member soon. See `MemberConnection` for `awaits_restart`."""
    from coord._consensus.storage.directory import is_locked
    from coord._platform.clock import timestamp

    if not is_shared(path):
        return False
    if has_live_worker(path) or is_locked(path):
        return True
    with suppress(OSError):
        # A worker removes its liveness lock from the directory when it exits.
        return awaits_restart and abs(timestamp() - os.stat(path).st_mtime) < _RESTART_SECONDS
    return False


def is_member_gone(error: CommandError) -> bool:
    """Return whether a request failed because the member stopped, or because its process died."""
    return _is_disconnected(error) or error.kind == ErrorKind.CLOSED


def _is_disconnected(error: CommandError) -> bool:
    return isinstance(error.__cause__, TruncatedFrame) or isinstance(error, Unreachable)


def _had_no_effect(operation: str, error: CommandError) -> bool:
    """Return whether it is certain that a request changed nothing before the member stopped."""
    if operation in _READS | _STREAMS or isinstance(error.__cause__, BrokenPipeError):
        return True
    if isinstance(error.__cause__, ConnectionResetError):
        return RESET_MEANS_UNREAD
    return operation in _ATOMIC and not _is_disconnected(error)


def await_catch_up(client: ControlClient, timeout: float | None) -> None:
    """Give a member that has just started time to apply all committed writes. A missing quorum is not an error."""
    seconds = _CATCH_UP_SECONDS if timeout is None else min(timeout, _CATCH_UP_SECONDS)
    with suppress(CommandError):
        client.call("get", seconds, key="coord", linearizable=True)


def connect_to_application(path: str, timeout: float | None) -> ControlClient | None:
    """Connect to the member in `path`. Return None if it is stopped, or if another command runs it.

    Such a member ends with its command, and no worker would take over. Raises Unreachable if a process of the
    application uses the directory, but does not respond. It also does so for the directory of a `Node`, which would
    fail to start while a command runs its member.
    """
    deadline = clock() + _takeover_seconds(timeout)
    try:
        with ExitStack() as on_error:
            client = on_error.enter_context(MemberConnection(path, timeout, awaits_restart=False))
            with suppress(OSError):
                if is_standby(path):
                    return None
            # The connection may be to a command's member that has ended just before that check.
            client.call("settings", _TAKEOVER_SECONDS if timeout is None else timeout)
            on_error.pop_all()
            return client
    except Unreachable:
        from coord._consensus.storage import position
        from coord._consensus.storage.directory import is_locked

        if is_shared(path):
            # Before the deadline, a worker has only just started, and the caller can attach to it.
            is_reserved = clock() >= deadline and expects_member(path, awaits_restart=False)
        else:
            is_reserved = is_locked(path) or position.is_used(path)
        if is_reserved:
            raise
        return None


def _takeover_seconds(timeout: float | None) -> float:
    return _TAKEOVER_SECONDS if timeout is None else min(timeout, _TAKEOVER_SECONDS)


class MemberConnection(ControlClient):
    """A connection to the member of a data directory. After a takeover, it repeats requests that had no effect."""

    #: Called before a request is repeated on the next worker's member, whose copy may be older.
    after_takeover: Callable[[], object] | None = None

    def __init__(self, path: str, timeout: float | None, *, awaits_restart: bool = True) -> None:
        """Connect to the member in `path`.

        timeout: the command's `--timeout`, which also limits the wait for a takeover.
        awaits_restart: also wait if the last worker has just exited, as in a reload. Commands that work on a stopped
            member pass False.
        """
        self.path = path
        self._timeout = _takeover_seconds(timeout)
        self._awaits_restart = awaits_restart
        super().__init__(control_address(None, path), path)

    def another(self) -> MemberConnection:
        return MemberConnection(self.path, self._timeout)

    def _connect(self) -> socket.socket:
        try:
            return super()._connect()
        except Unreachable:
            return self._connect_to_successor(clock() + self._timeout, was_connected=False)

    def _connect_to_successor(self, deadline: float, *, was_connected: bool) -> socket.socket:
        while True:
            # If the directory cannot hold a socket, the address is known only while a member is listening.
            self.address = control_address(None, self.path)
            try:
                with ControlClient(self.address) as successor:
                    await_catch_up(successor, max(0.0, deadline - clock()))
                return super()._connect()
            except Unreachable as error:
                if isinstance(error.__cause__, PermissionError):
                    raise
                is_expected = was_connected or expects_member(self.path, awaits_restart=self._awaits_restart)
                if not is_expected or clock() >= deadline:
                    if failure := read_start_error(self.path):
                        raise StartFailed(self.path, failure) from error.__cause__
                    raise
            time.sleep(_POLL_SECONDS)

    def reconnect(self, error: CommandError, deadline: float) -> None:
        """Connect to the next worker's member. Raise `error` instead if a takeover cannot explain it."""
        if not (is_member_gone(error) and is_shared(self.path)) or clock() >= deadline:
            raise error
        time.sleep(_POLL_SECONDS)  # a stopped member may still be accepting connections
        successor = self._connect_to_successor(deadline, was_connected=True)
        self._socket.close()
        self._socket = successor
        if self.after_takeover is not None:
            self.after_takeover()

    def _request(
        self, operation: str, arguments: dict[str, Any], reply_timeout: float | None
    ) -> Iterator[tuple[str, Any]]:
        deadline = None
        # Only the caller knows the revision from which a watch must continue.
        can_repeat = operation != "watch"
        while True:
            try:
                responses = super()._request(operation, arguments, reply_timeout)
                for response in list(responses) if operation in _READS else responses:
                    can_repeat = False
                    yield response
                return
            except CommandError as error:
                has_no_effect = _had_no_effect(operation, error)
                if isinstance(error, Unreachable) and not has_no_effect:
                    advice = "The request was in flight. Check whether it took effect before retrying."
                    raise Unreachable(f"{error}. {advice}") from error
                if not (can_repeat and has_no_effect):
                    raise
                deadline = deadline or clock() + self._timeout
                self.reconnect(error, deadline)
