"""The right to a Unix socket's path. Without it, libzmq would silently take the path from a process that listens there.

What must not live here: where such a path is (`coord.transports.places`).
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import math
import os
import socket
import stat

from coord.errors import ConfigurationError
from coord.system.logs import Log
from coord.transports.address import Address, Target, explain_bind, look_up
from coord.transports.probe import somebody_listens
from coord.transports.room import is_scarce

_log = Log("coord.net")

#: Seconds between two looks at how many descriptors are left.
_LOOK_SECONDS = 0.5
#: Connections that may wait until they are accepted.
_BACKLOG = 128
#: Added to a path, for the socket of `coord.transports.direct`.
DIRECT = ".direct"


class PathClaim:
    """Holds `path` for this process, by a lock on the file `path`.lock, from construction to `release`.

    Raises ConfigurationError if another process holds or serves the path, if the path is something other than a socket,
    or if this process may not write to the directory.
    """

    def __init__(self, address: Address, field: str = "bind") -> None:
        """`field`: the setting that an error message names."""
        self._field = field
        self._path = address.path
        self._lock_path = f"{address.path}.lock"
        #: Where the socket is while it is hidden.
        self._away = f"{address.path}.away"
        self._bound: tuple[int, int] | None = None
        self._lock_fd = -1
        try:
            self._lock_fd = self._take_lock()
            self._refuse_foreign(address)
            if self._is_socket(self._away):
                _unlink(self._away)  # of a process that was killed
        except OSError as error:
            self._let_go()
            raise ConfigurationError(_explain(address, field, error)) from error
        except ConfigurationError:
            self._let_go()
            raise

    def bound(self) -> None:
        """The socket is there now: remember it, so that `release` removes this one and no other."""
        with contextlib.suppress(OSError):
            self._bound = self._identify(self._path)

    def hide(self, hidden: bool) -> None:
        """Have the socket where nobody finds it, or put it back. Connections that exist stay."""
        old, new = (self._path, self._away) if hidden else (self._away, self._path)
        with contextlib.suppress(OSError):
            if self._bound is not None and self._identify(old) == self._bound:
                os.rename(old, new)

    def release(self) -> None:
        """Remove the socket, which libzmq leaves behind, and give up the path. Call it once the socket is closed."""
        self.hide(False)
        with contextlib.suppress(OSError):
            if self._bound is not None and self._identify(self._path) == self._bound:
                _unlink(self._path)
        self._let_go()

    def abandon(self) -> None:
        """In a forked child: close our copy of the lock. The parent still holds it."""
        if self._lock_fd >= 0:
            os.close(self._lock_fd)
            self._lock_fd = -1

    def _take_lock(self) -> int:
        while True:
            fd = os.open(self._lock_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                held = os.fstat(fd)
                # The process that held the lock before may have removed the file after we opened it. Then we have
                # locked a file that no other process can find.
                if self._identify(self._lock_path) == (held.st_dev, held.st_ino):
                    return fd
            except OSError:
                os.close(fd)
                raise
            os.close(fd)

    def _refuse_foreign(self, address: Address) -> None:
        """Refuse a path in use without a lock: by a program that does not know of the lock, or by a user's file."""
        try:
            mode = os.lstat(self._path).st_mode
        except FileNotFoundError:
            return
        if not stat.S_ISSOCK(mode):
            raise ConfigurationError(
                f"{self._field}: {self._path} exists and is not a socket, so it is left alone; remove it or choose "
                "another path"
            )
        if somebody_listens(look_up(address)[0]):
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))

    def _let_go(self) -> None:
        if self._lock_fd < 0:
            return
        # Only an empty file is ours. Remove it before the lock is released: otherwise another process could lock the
        # file and then lose it.
        fd, self._lock_fd = self._lock_fd, -1
        if os.fstat(fd).st_size == 0:
            _unlink(self._lock_path)
        with contextlib.suppress(OSError):  # it is closed all the same
            os.close(fd)

    @staticmethod
    def _is_socket(path: str) -> bool:
        try:
            return stat.S_ISSOCK(os.lstat(path).st_mode)
        except FileNotFoundError:
            return False

    @staticmethod
    def _identify(path: str) -> tuple[int, int] | None:
        try:
            found = os.lstat(path)
        except FileNotFoundError:
            return None
        return found.st_dev, found.st_ino


class Paths:
    """The Unix sockets at which one transport listens.

    Nobody finds them while this process has hardly any descriptors left. Without one for a new connection, libzmq (up
    to 4.3.5 at least) aborts the process.
    """

    def __init__(self) -> None:
        self._claims: list[PathClaim] = []
        #: The sockets for direct connections: each path, and what it led to.
        self._beside: dict[str, os.stat_result] = {}
        self._look_at = -math.inf
        self._hidden = False

    def listen(self, address: Address, field: str, *, private: bool) -> int:
        """Listen there, see `listen_at`; returns the descriptor. ConfigurationError or OSError if that cannot be."""
        claim = PathClaim(address, field)
        self._claims.append(claim)
        listener = listen_at(address.path, private=private)
        claim.bound()
        return listener.detach()

    def listen_beside(self, path: str) -> socket.socket:
        """Listen at a claimed path with DIRECT added, for this user alone. Raises OSError."""
        if os.path.lexists(path) and (
            not stat.S_ISSOCK(os.lstat(path).st_mode) or somebody_listens(Target("", socket.AF_UNIX, path))
        ):
            raise FileExistsError(path)
        listener = listen_at(path, private=True)
        with contextlib.suppress(OSError):
            self._beside[path] = os.lstat(path)
        return listener

    def mind(self, now: float) -> None:
        """Look, now and then, how many descriptors are left."""
        if not self._claims or now < self._look_at:
            return
        self._look_at = now + _LOOK_SECONDS
        hide = is_scarce()
        if hide != self._hidden:
            self._hidden = hide
            if hide:
                _log.warning("this process has hardly any descriptors left, so others on this host cannot attach now")
            for claim in self._claims:
                claim.hide(hide)

    def release(self) -> None:
        """Give the paths up, once the sockets are closed."""
        for path, made in self._beside.items():
            with contextlib.suppress(OSError):
                if os.path.samestat(made, os.lstat(path)):
                    os.unlink(path)
        for claim in self._claims:
            claim.release()

    def abandon(self) -> None:
        """In a forked child."""
        for claim in self._claims:
            claim.abandon()


def listen_at(path: str, *, private: bool) -> socket.socket:
    """Listen at a path that this process has claimed. private: only this user may connect, whatever the umask is. Else
    the socket's group may, too, if the umask allows that. Raises OSError."""
    # A killed process left it behind: the claim has made sure that nobody listens there.
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        listener.bind(path)
        # Before `listen`: nobody can connect until then.
        os.chmod(path, stat.S_IMODE(os.lstat(path).st_mode) & (0o600 if private else 0o770))
        listener.listen(_BACKLOG)
    except BaseException:
        listener.close()
        raise
    return listener


def _unlink(path: str) -> None:
    try:
        os.unlink(path)
    except OSError:
        return  # gone already, or a directory that has become read-only: the next start copes with it


def _explain(address: Address, field: str, error: OSError) -> str:
    if error.errno in (errno.EWOULDBLOCK, errno.EADDRINUSE):
        return (
            f"{field}: another process listens on {address.text}; stop it, or choose another path, "
            "for example one for each process: ipc:///run/app/coord-2.sock"
        )
    if error.errno in (errno.EMFILE, errno.ENFILE):
        return explain_bind(address, field, error.errno, str(error.strerror))
    if error.errno == errno.ENOENT:
        return f"{field}: the directory of {address.text} does not exist; create it, or choose another path"
    return (
        f"{field}: cannot use {address.text}: {error.strerror}; choose a path in a directory this process may write to"
    )
