"""Determines the default name and addresses of a member that uses DNS seeds."""

import ipaddress
import os
import socket
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from coord._backends.dns_seeds import URGENT_SECONDS, DnsResolver, parse_dns
from coord._backends.member_config import MemberConfig, generate_name, own_address
from coord._consensus.raft.membership import is_name
from coord._consensus.storage.directory import IDENTITY, DamagedIdentity, make, read_identity
from coord._consensus.storage.files import OsFiles
from coord._host.ownership import keep_owner
from coord._logs.logs import Log
from coord._platform.clock import clock
from coord._platform.files import read_bytes, remove, sync
from coord._platform.interfaces import interface_addresses
from coord._platform.interrupts import reraise_interrupt
from coord._process import startups
from coord._settings.paths import expand_path
from coord._text.remedies import with_remedy
from coord.errors import ConfigurationError, Unavailable
from coord.transports.address import Address, endpoint_of, parse_bind, parse_peer

_log = Log("coord.host")

LOOPBACK_SEEDS_REMEDY = (
    "Use a DNS name that lists all machines and is not in /etc/hosts. If all members run on this machine, bind to a "
    "loopback address."
)
#: The file with the default name. Its prefix makes `open_directory` accept it in a directory without an identity.
NAME_FILE = f"{IDENTITY}.name"


def with_name(config: MemberConfig) -> MemberConfig:
    """Return `config` with a default member name filled in, if it uses DNS seeds and does not set a name.

    The name is stored in the data directory, which is created if necessary. Processes that call this at the same time
    get the same name. Raises ConfigurationError if the directory is not usable.
    """
    if config.name is not None or config.data_dir is None or parse_dns(config.seeds, "seeds") is None:
        return config
    directory = expand_path(config.data_dir)
    make(OsFiles(), directory)
    path = os.path.join(directory, NAME_FILE)
    try:
        name = _name_in_identity(directory)
        if not os.path.exists(path):
            _create_once(path, name or generate_name())
        if name is None:
            name = read_bytes(path, 1024).decode("ascii", "replace").strip()
    except OSError as error:
        reraise_interrupt(error)
        raise ConfigurationError(
            with_remedy(f"Cannot store the member's name in {path!r} ({error}). Nothing was started.", error)
        ) from error
    if not is_name(name):
        raise ConfigurationError(f"{path!r} does not contain a valid member name. Delete the file, or pass name=.")
    return replace(config, name=name)


def _name_in_identity(directory: str) -> str | None:
    try:
        identity = read_identity(OsFiles(), directory)
    except DamagedIdentity:
        return None  # starting the member reports it
    return None if identity is None else identity.name


def _create_once(path: str, name: str) -> None:
    """Atomically create the file that stores the member's name, unless another process creates it first."""
    descriptor, temporary = tempfile.mkstemp(prefix=f"{NAME_FILE}.", dir=os.path.dirname(path))
    try:
        with os.fdopen(descriptor, "w", encoding="ascii") as file:
            keep_owner(temporary, descriptor)
            file.write(f"{name}\n")
            file.flush()
            sync(descriptor)
        with suppress(FileExistsError):
            os.link(temporary, path)
    finally:
        remove(temporary)


def locate(config: MemberConfig, timeout: float) -> tuple[MemberConfig, DnsResolver | None]:
    """Return `config` with `bind` and `advertise` filled in, and the resolver for its DNS seeds.

    Without DNS seeds, return `(config, None)`. `config` must have passed `check_seeding`.

    Blocks for up to `timeout` seconds if neither `bind` nor `advertise` has an IP address. Raises Unavailable if the
    address is still unknown by then, because the name does not resolve and the machine has several addresses or none.
    """
    seeds = parse_dns(config.seeds, "seeds")
    if seeds is None:
        return config, None
    resolver = DnsResolver(seeds, family_of(config))
    host = own_address(config) or _discover(resolver, timeout)
    if own_address(config) is None and ipaddress.ip_address(host).is_loopback:
        _log.warning(
            "%s resolves to a loopback address here, so this member advertises %s, which other machines cannot reach. "
            "%s",
            *(seeds, host, LOOPBACK_SEEDS_REMEDY),
        )
    resolver.family = _family(host)
    # Without keys or `insecure=True`, a member that would listen on all interfaces is rejected.
    bind = config.bind or endpoint_of("::" if ":" in host else "0.0.0.0", seeds.port)  # nosec B104
    return replace(config, bind=bind, advertise=endpoint_of(host, seeds.port)), resolver


def _family(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def family_of(config: MemberConfig) -> socket.AddressFamily:
    """Return the address family that `advertise` or `bind` requires, or AF_UNSPEC if either family works."""
    if (host := own_address(config)) is not None:
        return _family(host)
    # A listener on [::] accepts both families.
    return socket.AF_UNSPEC if config.bind is None or ":" in parse_bind(config.bind).host else socket.AF_INET


def _discover(resolver: DnsResolver, timeout: float) -> str:
    deadline = clock() + timeout
    while True:
        retry_at = min(deadline, clock() + URGENT_SECONDS)
        answer = resolver.wait(retry_at - clock())
        if (host := local_address(answer.addresses)) is not None:
            return host
        # The first pod of a Service starts before the name exists. With a single address there is nothing to choose.
        candidates = [host for host in interface_addresses() if resolver.family in (socket.AF_UNSPEC, _family(host))]
        if len(candidates) == 1:
            return candidates[0]
        if clock() >= deadline:
            why = "there is no route to any listed address" if answer.addresses else "the name server did not respond"
            raise Unavailable(
                f"seeds={str(resolver.seeds)!r}: cannot determine this member's address within {timeout:.3g} s: "
                f"{answer.error or why}. Nothing was started. Check the DNS name, or pass "
                f"advertise='tcp://ADDRESS:{resolver.seeds.port}' to start without waiting for DNS."
            )
        startups.sleep(retry_at - clock())


def local_address(listed: Sequence[str]) -> str | None:
    """Return this machine's IP address from the `listed` addresses.

    DNS may list a new pod late. If this machine is not listed, return the source address that it would use to connect
    to the listed addresses, or None if there is no route.
    """
    addresses = [parse_peer(address) for address in listed]
    sources = {address.host: _source_for(address) for address in addresses}
    own = [host for host, source in sources.items() if source == host]
    # Connections to a secondary IPv4 address start at the interface's primary address, unless they are bound.
    own = own or [each.host for each in addresses if ":" not in each.host and _source_for(each, bound=True)]
    return next(filter(None, (*own, *sources.values())), None)


def _source_for(address: Address, *, bound: bool = False) -> str | None:
    """Return the source IP address for connections to `address`, or None if there is no route. No packet is sent.

    bound: require that the source is `address` itself.
    """
    try:
        with socket.socket(_family(address.host), socket.SOCK_DGRAM) as probe:
            if bound:
                probe.bind((address.host, 0))
            probe.connect((address.host, address.port))
            return str(ipaddress.ip_address(probe.getsockname()[0]))
    except OSError as error:
        reraise_interrupt(error)
        return None
