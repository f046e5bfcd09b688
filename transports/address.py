"""Parses and validates user-supplied addresses, and converts them to socket addresses.

`look_up` may block on DNS. Code that must not block should use `coord._concurrency.dns.Lookup`.
"""

import errno
import ipaddress
import os
import re
import socket
import sys
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from coord._platform.files import read_bytes
from coord._platform.interrupts import reraise_interrupt
from coord._platform.sockets import AF_UNIX, HAS_UNIX_SOCKETS
from coord._settings.paths import expand_path
from coord._text.remedies import for_errno, is_bad_address
from coord.errors import ConfigurationError, Unsupported
from coord.transports.port_file import HOST, Port, read_port

#: The maximum length of a Unix socket path. sockaddr_un holds 108 bytes on Linux and 104 on macOS and BSD, including
#: the terminating zero.
IPC_PATH_BYTES_MAX = 107 if sys.platform == "linux" else 103
#: Whether an ipc path names a port file instead of a Unix socket. See `coord.transports.port_file`.
USES_PORT_FILES = not HAS_UNIX_SOCKETS
#: The maximum length of a DNS name.
HOST_BYTES_MAX = 253
_EXAMPLE = "For example, use tcp://10.0.0.1:7400 or ipc:///run/app/coord.sock"
_TCP = re.compile(r"tcp://(?:\[(?P<v6>[^\[\]\s/]+)\]|(?P<host>[^:\[\]\s/]+)):(?P<port>[0-9]{1,5})")


class Address(NamedTuple):
    """A validated address, which is either a host and port or the path of a local socket."""

    text: str
    host: str = ""
    port: int = 0
    #: The path of an ipc address, else empty. Linux's abstract names begin with "@".
    path: str = ""

    @property
    def is_port_file(self) -> bool:
        return USES_PORT_FILES and bool(self.path)

    @property
    def numeric(self) -> bool:
        """Whether the address can be used without a DNS lookup."""
        return bool(self.path) or _is_numeric(self.host)

    @property
    def fixed(self) -> bool:
        """Whether the address always resolves to the same target.

        False for a port file, and for a scoped IPv6 address, which depends on a network interface being present.
        """
        return self.numeric and "%" not in self.host and not self.is_port_file


class Target(NamedTuple):
    """A resolved, numeric form of an address."""

    #: The address in libzmq's format.
    endpoint: str
    family: socket.AddressFamily
    #: The address in the format of `socket.connect`.
    sockaddr: Any
    #: The port file that named this target. Both ends of a connection must prove that they have its key.
    port_file: Port | None = None

    @property
    def needs_ipv6(self) -> bool:
        return self.family == socket.AF_INET6


def parse_bind(text: str, field: str = "bind") -> Address:
    """Parse an address to listen on. Port 0 selects any free port, and host `*` means every IPv4 interface."""
    return _parse(text, field)


def parse_peer(text: str, field: str = "peers") -> Address:
    """Parse an address to dial, which must name a specific host and port."""
    address = _parse(text, field)
    if address.path:
        return address
    if address.port == 0:
        raise ConfigurationError(f"{field}: {text!r} has port 0, so peers cannot connect to it. {_EXAMPLE}")
    if is_wildcard(text):
        raise ConfigurationError(f"{field}: {text!r} means every interface, so peers cannot connect to it. {_EXAMPLE}")
    return address


@lru_cache(maxsize=64)  # a member checks the address of every peer whenever it collects its health facts
def is_wildcard(text: str) -> bool:
    """Return whether `text` is a valid address that means every interface."""
    try:
        host = _parse(text, "").host
    except ConfigurationError:
        return False
    return host == "*" or (_is_numeric(host) and _ip(host).is_unspecified)


def parse_peers(addresses: Mapping[str, str]) -> tuple[dict[str, Address], dict[str, str]]:
    """Return the valid addresses by peer, and an error message for each peer whose address is invalid."""
    found: dict[str, Address] = {}
    wrong: dict[str, str] = {}
    for peer, text in addresses.items():
        try:
            found[peer] = parse_peer(text, "its address")
        except ConfigurationError as error:
            wrong[peer] = str(error)
    return found, wrong


def is_local(text: str) -> bool:
    """Return whether `text` is reachable only from this machine: an ipc address, a loopback address or localhost.

    Other names count as non-local, because checking them would need a DNS lookup. Raise ConfigurationError if `text` is
    malformed.
    """
    address = parse_bind(text, "address")
    if address.path:
        return True
    if _is_numeric(address.host):
        return _ip(address.host).is_loopback
    return address.host.lower() in ("localhost", "localhost.")


def loopback_of(bind: str) -> str | None:
    """Return the loopback address on which a listener for `bind` would listen, or None. This may block on DNS."""
    try:
        endpoint, _ = bind_endpoint(parse_bind(bind))
    except ConfigurationError:
        return None  # listening reports it
    host = parse_bind(endpoint).host
    return host if host and is_local(endpoint) else None


def every_interface(port: int) -> str:
    """Return the address that listens on `port` of every IPv4 interface."""
    return f"tcp://0.0.0.0:{port}"


def has_same_port_or_path(dialled: str, bind: str) -> bool:
    """Return whether the addresses `dialled` and `bind` have the same port or socket path.

    If they do, no forwarding is needed between them. Raises ConfigurationError if either address is malformed.
    """
    target, listener = parse_bind(dialled), parse_bind(bind)
    return (target.port, target.path) == (listener.port, listener.path)


def look_up(address: Address) -> list[Target]:
    """Resolve `address` to its targets, IPv4 first, in the order that libzmq would try them.

    This may block unless `address.numeric` is true. Raise OSError (socket.gaierror) if the name does not resolve,
    or if no process listens at a port file.
    """
    if address.is_port_file:
        port = read_port(address.path)
        return [Target(endpoint_of(HOST, port.number), socket.AF_INET, (HOST, port.number), port)]
    if address.path:
        path = "\0" + address.path[1:] if address.path.startswith("@") else address.path
        return [Target(address.text, AF_UNIX, path)]
    flags = socket.AI_NUMERICHOST if address.numeric else 0
    found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM, flags=flags)
    targets: dict[str, Target] = {}
    for family, _, _, _, sockaddr in sorted(found, key=lambda row: row[0] != socket.AF_INET):
        if family not in (socket.AF_INET, socket.AF_INET6):
            continue
        # A scope ("fe80::1%eth0") is not always in the sockaddr's text, but is in what the user wrote.
        host = address.host if address.numeric else str(sockaddr[0])
        endpoint = endpoint_of(host, address.port)
        targets.setdefault(endpoint, Target(endpoint, family, sockaddr))
    return list(targets.values())


def endpoint_of(host: str, port: int) -> str:
    return f"tcp://[{host}]:{port}" if ":" in host else f"tcp://{host}:{port}"


def bind_endpoint(bind: Address) -> tuple[str, bool]:
    """Return the libzmq endpoint and whether it needs IPv6. Names are resolved, because libzmq cannot bind to them."""
    if bind.path or bind.host == "*" or _is_interface(bind.host):
        return bind.text, False
    try:
        target = look_up(bind)[0]
    except (OSError, UnicodeError, IndexError) as error:
        reraise_interrupt(error)
        raise ConfigurationError(
            f"bind: {bind.host!r} in {bind.text!r} is neither an interface nor a resolvable name ({error}). "
            f"Use {every_interface(bind.port)} for every interface, or {endpoint_of('127.0.0.1', bind.port)} if no "
            "other machine connects"
        ) from error
    return target.endpoint, target.needs_ipv6


def is_ephemeral_port(port: int) -> bool:
    """Return whether `port` is in the ephemeral range and is not reserved.

    While nothing is listening on such a port, the kernel may assign it to an outgoing connection, even to a connection
    to that same port.
    """
    try:
        lowest, highest = map(int, read_bytes("/proc/sys/net/ipv4/ip_local_port_range").split())
        reserved = read_bytes("/proc/sys/net/ipv4/ip_local_reserved_ports").strip()
        kept = [[int(end) for end in part.split(b"-")] for part in reserved.split(b",") if part]
    except (OSError, ValueError) as error:
        reraise_interrupt(error)
        return False
    return lowest <= port <= highest and not any(part[0] <= port <= part[-1] for part in kept)


def _is_interface(host: str) -> bool:
    return any(name == host for _, name in socket.if_nameindex())


def explain_bind(bind: Address, field: str, number: int | None, why: str) -> str:
    """Return an error message, with a remedy, for a failure to listen on `bind`. `number` is the errno."""
    # `coord doctor` splits the remedy off at the first "; ".
    if number == errno.EADDRINUSE:
        return (
            f"{field}: another process listens on {bind.text}; stop that process, or choose another address, "
            f"for example {endpoint_of(bind.host or '127.0.0.1', 7402 if bind.port == 7401 else 7401)}"
        ) + (
            ". An outgoing connection may be using this ephemeral port instead" if is_ephemeral_port(bind.port) else ""
        )
    if number in (errno.EADDRNOTAVAIL, errno.ENODEV):
        return (
            f"{field}: {bind.text} is not an address of this machine; use a local address, "
            f"for example {every_interface(bind.port)}, and pass the external address as advertise."
        )
    if not is_bad_address(number):
        return "; ".join(filter(None, [f"{field}: cannot listen on {bind.text}: {why}", for_errno(number)]))
    example = "tcp://127.0.0.1:7400" if is_local(bind.text) else every_interface(7400)
    return (
        f"{field}: cannot listen on {bind.text}: {why}; choose another address, "
        f"for example {example if field == 'bind' else 'ipc:///run/app/coord'}"
    )


def _parse(text: str, field: str) -> Address:
    if not isinstance(text, str):
        raise ConfigurationError(f"{field}: {text!r} is not a string. {_EXAMPLE}")
    if text.startswith("ipc://"):
        return _parse_ipc(text, field)
    if not text.startswith("tcp://"):
        raise ConfigurationError(f"{field}: {text!r} does not start with tcp:// or ipc://. {_EXAMPLE}")
    match = _TCP.fullmatch(text)
    if match is None:
        wrong = "has no port" if ":" not in text[len("tcp://") :] else "is not a host and a port"
        raise ConfigurationError(f"{field}: {text!r} {wrong}. {_EXAMPLE}, or for IPv6, tcp://[::1]:7400")
    host, port = match["v6"] or match["host"], int(match["port"])
    if match["v6"] and not (_is_numeric(host) and _ip(host).version == 6):
        raise ConfigurationError(
            f"{field}: {host!r} in {text!r} is not an IPv6 address. For example, use tcp://[::1]:7400"
        )
    if len(host.encode(errors="replace")) > HOST_BYTES_MAX:
        raise ConfigurationError(
            f"{field}: the host in {text[:40]!r}... has more than {HOST_BYTES_MAX} bytes. {_EXAMPLE}"
        )
    if port > 65535:
        raise ConfigurationError(f"{field}: port {port} in {text!r} is above 65535. {_EXAMPLE}")
    return Address(text, host=host, port=port)


def _parse_ipc(text: str, field: str) -> Address:
    path = text[len("ipc://") :]
    if path in ("", "@", "*") or "\0" in path:
        raise ConfigurationError(f"{field}: {text!r} has no path. {_EXAMPLE}")
    path = expand_path(path)
    length = len(os.fsencode(path))
    if USES_PORT_FILES and path.startswith("@"):
        raise Unsupported(f"{field}: {text!r} is an abstract socket, which this system lacks. Use a file path.")
    if length > IPC_PATH_BYTES_MAX and not USES_PORT_FILES:
        raise ConfigurationError(
            f"{field}: the path in {text!r} has {length} bytes, but the system limit is {IPC_PATH_BYTES_MAX}. "
            "Use a shorter path, for example ipc:///run/app/coord.sock"
        )
    return Address(f"ipc://{path}", path=path)


def _is_numeric(host: str) -> bool:
    try:
        _ip(host)
    except ValueError:
        return False
    return True


def _ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    return ipaddress.ip_address(host)
