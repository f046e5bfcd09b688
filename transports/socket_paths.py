"""Chooses where to create a member's Unix sockets: in its data directory if possible, or in a per-user directory."""

import contextlib
import errno
import hashlib
import stat

from coord._platform.interrupts import reraise_interrupt
from coord._platform.posix import os, socket
from coord.errors import ConfigurationError
from coord.transports import address
from coord.transports.address import IPC_PATH_BYTES_MAX

#: The socket at which the member serves the other processes of its host.
ATTACH = "attach.sock"
#: The per-user directory. Its path is fixed, so that all of the user's processes find it in any environment.
_USER_DIRECTORY = "/tmp/coord-{uid}"
#: A socket may have a lock file next to it, whose name is this many bytes longer.
_SUFFIX_BYTES = len(".lock")
#: The errors from file systems that do not support sockets, such as a virtual machine's shared directories.
_NO_SOCKETS = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL)


def socket_path(directory: str, name: str) -> str:
    """Return the path of the socket `name`, such as "attach.sock", for the absolute data directory `directory`.

    Every process of this user gets the same path. Raise ConfigurationError if there is no usable location.
    """
    wanted: str = os.path.join(directory, name)
    if address.USES_PORT_FILES or (_fits(wanted) and (_is_socket(wanted) or _supports_sockets(directory))):
        return wanted
    return f"{_directory_of_user(directory, name)}/{_outside_name(directory, name)}"


def find_socket(directory: str, name: str) -> str:
    """Return the path at which a client should connect to the socket `name`.

    Unlike `socket_path`, this function creates no file in `directory`.
    """
    wanted: str = os.path.join(directory, name)
    if address.USES_PORT_FILES:
        return wanted
    outside = f"{_USER_DIRECTORY.format(uid=os.getuid())}/{_outside_name(directory, name)}"
    if _fits(wanted) and (_is_socket(wanted) or not _is_socket(outside)):
        return wanted
    return f"{_directory_of_user(directory, name)}/{_outside_name(directory, name)}"


def _outside_name(directory: str, name: str) -> str:
    return hashlib.blake2b(os.fsencode(directory), digest_size=8).hexdigest() + name.removeprefix("attach")


def _fits(path: str) -> bool:
    try:
        return len(path.encode()) + _SUFFIX_BYTES <= IPC_PATH_BYTES_MAX
    except UnicodeEncodeError:
        return False  # libzmq requires a path that is valid UTF-8


def _is_socket(path: str) -> bool:
    try:
        return stat.S_ISSOCK(os.lstat(path).st_mode)
    except OSError as error:
        reraise_interrupt(error)
        return False


def _supports_sockets(directory: str) -> bool:
    """Test whether `directory` supports sockets. If it does not exist yet, test its closest existing ancestor."""
    while not os.path.isdir(directory) and directory != os.path.dirname(directory):
        directory = os.path.dirname(directory)
    # A data directory still counts as empty if it contains only files with this prefix.
    path = f"{directory}/identity-{os.getpid()}.probe"
    if not _fits(path):
        return True
    try:
        with socket.socket(socket.AF_UNIX) as probe:
            probe.bind(path)
        os.unlink(path)
    except OSError as error:
        reraise_interrupt(error)
        return error.errno not in _NO_SOCKETS
    return True


def restore_directory(path: str) -> None:
    """Recreate the per-user socket directory if `path` is inside it, because a tmp cleaner may have removed it.

    No other directory is ever created. May raise OSError.
    """
    if not address.USES_PORT_FILES and os.path.dirname(path) == _USER_DIRECTORY.format(uid=os.getuid()):
        _make_private(os.path.dirname(path))


def _make_private(path: str) -> None:
    with contextlib.suppress(FileExistsError):
        os.mkdir(path, 0o700)
    status = os.lstat(path)
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.getuid() or status.st_mode & 0o077:
        raise PermissionError(errno.EACCES, f"{path} is not a private directory owned by this user")


def _directory_of_user(directory: str, name: str) -> str:
    found = _USER_DIRECTORY.format(uid=os.getuid())
    try:
        _make_private(found)
    except OSError as error:
        reraise_interrupt(error)
        why = str(error)
    else:
        return found
    most = IPC_PATH_BYTES_MAX - _SUFFIX_BYTES - len(name) - 1
    raise ConfigurationError(
        f"Cannot create a socket in data_dir {directory!r}: its path is too long, or its file system does not support "
        f"sockets. The fallback location for {name} is also unusable: {why}. Move the directory, with any data, to "
        f"a path of at most {most} bytes on a local disk."
    )
