"""The listening control socket for `coord` commands, which is in the member's data directory by default."""

import os
import socket

from coord._platform.sockets import listen_on_port
from coord._text.remedies import for_errno, is_bad_address, sentences
from coord.errors import ConfigurationError
from coord.transports.address import Address, Target, look_up, parse_bind
from coord.transports.ipc import PathClaim, key_for
from coord.transports.socket_paths import find_socket, socket_path

#: The socket's name in the data directory.
SOCKET = "control.sock"


def address_in(data_dir: str, *, listen: bool = True) -> Address:
    """Return the control address of the member in `data_dir`.

    With `listen=False`, only look for an existing socket and leave the directory unchanged. Raises ConfigurationError
    if there is no usable path for the socket.
    """
    place = socket_path if listen else find_socket
    # The same path as for `coord.open`, which may have been given another name for the directory.
    directory = os.path.realpath(data_dir)
    try:
        return parse_bind(f"ipc://{place(directory, SOCKET)}", "control")
    except ConfigurationError as error:
        raise ConfigurationError(
            f"control: {error} (or pass --control ipc:///run/app/coord.sock or similar to the member and its commands)"
        ) from None


def target_of(address: Address) -> Target:
    """Return the numeric address to listen on or connect to. `address` is local, so no DNS query is needed."""
    try:
        return look_up(address)[0]
    except (OSError, IndexError) as error:
        raise ConfigurationError(f"control: {address.text!r} cannot be resolved: {error}") from error


class Listener:
    """A socket that listens at `address` until it is closed. Raises ConfigurationError if it cannot listen.

    No other process can listen at the same path in the meantime, and only the socket file's owner is admitted.
    """

    def __init__(self, address: Address) -> None:
        self.address = address
        self._pid = os.getpid()
        #: If this is not empty, each connection must pass `authenticate`.
        self.key = key_for(address)
        self._claim = PathClaim(address, "control", private=True, key=self.key) if address.path else None
        try:
            self.socket = _listen_on_port(address) if self._claim is None else self._claim.listen()
            self.socket.setblocking(False)
        except BaseException:
            if self._claim is not None:
                self._claim.release()
            raise

    def renew(self) -> socket.socket | None:
        """Recreate the socket file if it was deleted or replaced. Returns the new socket, to be passed to `replace`."""
        return self._claim.renew() if self._claim is not None else None

    def replace(self, new: socket.socket) -> None:
        """Switch to the socket that `renew` returned.

        The file descriptor number stays the same, because another thread may be using it. That thread must poll the
        descriptor again.
        """
        with new:
            new.setblocking(False)
            os.dup2(new.fileno(), self.socket.fileno(), inheritable=False)

    def close(self) -> None:
        """Stop listening. In a forked child, this does not affect the parent's listener. Idempotent."""
        self.socket.close()
        claim, self._claim = self._claim, None
        if claim is not None:
            if os.getpid() == self._pid:
                claim.release()
            else:
                claim.abandon()


def _listen_on_port(address: Address) -> socket.socket:
    target = target_of(address)
    try:
        return listen_on_port(target.family, target.sockaddr)
    except OSError as error:
        message = f"control: cannot listen on {address.text}: {error.strerror or error}."
        remedy = "Pass another address to --control." if is_bad_address(error.errno) else for_errno(error.errno)
        raise ConfigurationError(sentences(message, remedy)) from error
