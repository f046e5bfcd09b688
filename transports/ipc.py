"""Local sockets: Unix sockets, or port files on Windows. A lock keeps two processes from listening on one path."""

import contextlib
import errno
import os
import socket
import stat

from coord._host.ownership import LOCK, keep_owner
from coord._logs.logs import Log
from coord._platform import files
from coord._platform.descriptors import Descriptors, owned_socket
from coord._platform.file_locks import lock
from coord._platform.interrupts import reraise_interrupt
from coord._platform.sockets import AF_UNIX, listen_on_port
from coord._text.remedies import with_remedy
from coord.errors import ConfigurationError
from coord.transports.address import Address, Target, look_up
from coord.transports.port_file import HOST, NOT_LISTENING, Port, new_key, read_port
from coord.transports.probe import has_listener
from coord.transports.socket_paths import restore_directory

_log = Log("coord.net")

#: Connections that may wait until they are accepted. Each worker has two while its member is starting.
_BACKLOG = 512


class SocketFile:
    """Manages the file of a listening Unix socket. A file that another program uses is never removed."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._identity: tuple[int, int] | None = None

    def listen(self, *, private: bool) -> socket.socket:
        """Create the file and return its listening socket. Raises OSError.

        private: only this user may connect, whatever the umask is. Otherwise the group may too, if the umask allows it.
        """
        self.remove_stale()
        listener = owned_socket(lambda: socket.socket(AF_UNIX, socket.SOCK_STREAM))
        try:
            listener.bind(self.path)
            made = os.lstat(self.path)
            self._identity = made.st_dev, made.st_ino
            # Set the mode before `listen`, while no peer can connect.
            os.chmod(self.path, stat.S_IMODE(made.st_mode) & (0o600 if private else 0o770))
            # The owner of a data directory is trusted with its member. The owner of any other directory is not.
            if os.path.lexists(os.path.join(os.path.dirname(self.path), LOCK)):
                keep_owner(self.path)
            listener.listen(_BACKLOG)
        except BaseException:
            listener.close()
            self.remove()
            raise
        return listener

    def restore(self, *, private: bool) -> socket.socket | None:
        """Recreate a lost file. Return the new listening socket, or None if the old one remains in use."""
        return self.listen(private=private)

    def remove_stale(self) -> None:
        """Remove a socket that a killed process left behind. Raises OSError if anything else is at the path."""
        try:
            mode = os.lstat(self.path).st_mode
        except FileNotFoundError:
            return
        if not stat.S_ISSOCK(mode):
            raise OSError(errno.ENOTSOCK, os.strerror(errno.ENOTSOCK))
        if has_listener(Target("", AF_UNIX, self.path)):
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self.path)

    def exists(self) -> bool:
        """Return whether the path still refers to the file that `listen` created. May raise OSError."""
        return self._identity is not None and _identify(self.path) == self._identity

    def move(self, path: str) -> None:
        """Rename the file, if it still exists. Established connections stay open."""
        with contextlib.suppress(OSError):
            if self.exists():
                os.rename(self.path, path)
        self.path = path

    def remove(self) -> None:
        with contextlib.suppress(OSError):
            if self.exists():
                os.unlink(self.path)
        self._identity = None


class PortFile(SocketFile):
    """Manages the file of a listening loopback port. It is always private. The listener must require `key`."""

    def __init__(self, path: str, key: bytes) -> None:
        super().__init__(path)
        self._port = Port(path, 0, key)
        self._descriptors = Descriptors()
        self._fd = -1

    def listen(self, *, private: bool) -> socket.socket:
        listener = owned_socket(lambda: listen_on_port(socket.AF_INET, (HOST, 0)))
        try:
            self._port = self._port._replace(number=listener.getsockname()[1])
            self.restore(private=private)
        except BaseException:
            listener.close()
            self.remove()
            raise
        return listener

    def restore(self, *, private: bool) -> None:
        self.remove()
        self.remove_stale()
        # Readers must find the file complete and locked. An existing file would keep its permissions.
        temporary = f"{self.path}.{os.urandom(4).hex()}"
        self._fd = self._descriptors.open(temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL)
        try:
            if not files.is_private(self._fd):
                raise PermissionError(errno.EACCES, "its file system cannot keep a key from other users")
            lock(self._fd)
            files.write_all(self._fd, [self._port.encode()], 0)
            files.replace(temporary, self.path)
        except BaseException:
            files.remove(temporary)
            raise
        self._identity = _identify(self.path)

    def remove_stale(self) -> None:
        """Only check the path, because `restore` replaces a stale file."""
        with contextlib.suppress(*NOT_LISTENING):
            read_port(self.path)
            raise OSError(errno.EADDRINUSE, "Address already in use")

    def remove(self) -> None:
        super().remove()
        self._descriptors.close(self._fd)


def key_for(address: Address | None) -> bytes:
    """Return a new key for listening at `address`, or b"" if it is not a port file."""
    return new_key() if address is not None and address.is_port_file else b""


def is_listening(address: Address) -> bool:
    """Return whether a process listens at an ipc address. Does not wait for that process."""
    try:
        target = look_up(address)[0]
    except OSError as error:
        reraise_interrupt(error)
        return False
    return target.port_file is not None or has_listener(target)


class PathClaim:
    """Reserves a socket path for this process by locking the file `<path>.lock` until `release` is called.

    Raises ConfigurationError if another process holds or serves the path, if the path is something other than a socket,
    or if this process may not write to the directory.
    """

    def __init__(self, address: Address, field: str, *, private: bool, key: bytes) -> None:
        """Claim the path. `field` is the setting to name in error messages. See `SocketFile.listen` for `private`.

        key: the result of `key_for`. Unless it is empty, the caller must authenticate every connection.
        """
        self._address, self._field, self._private = address, field, private
        self._file = PortFile(address.path, key) if address.is_port_file else SocketFile(address.path)
        self._lock_path = f"{address.path}.lock"
        #: Where the socket is while it is hidden.
        self._hidden_path = f"{address.path}.away"
        self._lock_fd = -1
        #: The directory that a relative path starts from.
        self._base = None if os.path.isabs(address.path) else _identify(".")
        self._lock_identity: tuple[int, int] | None = None
        #: False while `renew` cannot get the path back.
        self.held = True
        #: Why the last `renew` failed, or "".
        self._failure = ""
        try:
            self._take_lock()
            self._file.remove_stale()
        except OSError as error:
            self._release_lock()
            raise ConfigurationError(_explain(address, field, error)) from error
        with contextlib.suppress(OSError):
            SocketFile(self._hidden_path).remove_stale()

    def listen(self) -> socket.socket:
        """Create the socket file and return its listening socket. Raises ConfigurationError."""
        try:
            return self._file.listen(private=self._private)
        except OSError as error:
            raise ConfigurationError(_explain(self._address, self._field, error)) from error

    def renew(self, *, closed: bool = False) -> socket.socket | None:
        """Recreate the lock file and the socket file if they were deleted or replaced.

        Return the new listening socket. Return None if the old socket is still usable, or if a new socket cannot be
        created yet. Failures are logged instead of raised.

        closed: the caller has closed the listening socket, so it needs a new one in any case.
        """
        if self.hidden:
            return None
        listener = None
        try:
            if self._base is not None and _identify(".") != self._base:
                self.held = False  # after a chdir, the path names another file
                return None
            if _identify(self._lock_path) != self._lock_identity:
                self._take_lock()
            if closed or not self._file.exists():
                listener = self._file.restore(private=self._private)
        except OSError as error:
            self._failure = _explain(self._address, self._field, error)
            if self.held:
                _log.warning("Cannot recreate a listening socket: %s. Retrying every second.", self._failure)
            self.held = False
            return None
        self.held, self._failure = True, ""
        if listener is not None:
            _log.warning("Listening on %s again. Its socket had been deleted, replaced or closed.", self._address.text)
        return listener

    @property
    def problem(self) -> str:
        """Why other processes cannot connect to this path, or ""."""
        return f"{self._field}: this process has almost no file descriptors left" if self.hidden else self._failure

    @property
    def hidden(self) -> bool:
        return self._file.path == self._hidden_path

    def hide(self, hidden: bool) -> None:
        """Rename the socket file so that peers cannot find it, or restore its name. Existing connections stay open."""
        self._file.move(self._hidden_path if hidden else self._address.path)

    def release(self) -> None:
        """Remove the socket file and unlock the path. Call this after closing the socket."""
        self._file.remove()
        self._release_lock()

    def abandon(self) -> None:
        """Close a forked child's copy of the lock file. The parent keeps the lock."""
        fd, self._lock_fd = self._lock_fd, -1
        if fd >= 0:
            with contextlib.suppress(OSError):  # the descriptor is closed despite the error
                files.close(fd)

    def _take_lock(self) -> None:
        restore_directory(self._lock_path)
        while True:
            fd = files.open_file(self._lock_path, os.O_RDWR | os.O_CREAT | files.NO_FOLLOW)
            try:
                keep_owner(self._lock_path, fd)
                lock(fd)
                held = os.fstat(fd)
                # The process that held the lock before may have removed the file after we opened it. Then we have
                # locked a file that no other process can find.
                if _identify(self._lock_path) == (held.st_dev, held.st_ino):
                    break
            except OSError:
                files.close(fd)
                raise
            files.close(fd)
        self.abandon()  # the lock on a deleted file, if there was one
        self._lock_fd, self._lock_identity = fd, (held.st_dev, held.st_ino)

    def _release_lock(self) -> None:
        if self._lock_fd < 0:
            return
        # Only an empty file is ours. Remove it before the lock is released: otherwise another process could lock the
        # file and then lose it. If that fails, the next start reuses the file.
        with contextlib.suppress(OSError):
            if _identify(self._lock_path) == self._lock_identity and os.fstat(self._lock_fd).st_size == 0:
                os.unlink(self._lock_path)
        self.abandon()


def _identify(path: str) -> tuple[int, int] | None:
    try:
        found = os.lstat(path)
    except FileNotFoundError:
        return None
    return found.st_dev, found.st_ino


def _explain(address: Address, field: str, error: OSError) -> str:
    if error.errno in (errno.EAGAIN, errno.EADDRINUSE):
        return (
            f"{field}: another process listens on {address.text}. Stop that process, or choose another path, "
            "for example ipc:///run/app/coord-2.sock"
        )
    if error.errno == errno.ENOTSOCK:
        return f"{field}: {address.path} exists and is not a socket. Remove it, or choose another path."
    if error.errno == errno.ENOENT:
        return f"{field}: the directory of {address.text} does not exist. Create it, or choose another path."
    return with_remedy(f"{field}: cannot use {address.text}: {error.strerror}.", error)
