"""Validates a member's settings. Invalid settings are rejected, and questionable settings are logged."""

import ipaddress
import os
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Literal

import coord.peer_list as peer_list
from coord._backends.dns_seeds import DnsSeeds, parse_dns
from coord._concurrency.dns import Lookup
from coord._consensus.advice import Deployment, deployment_of, how_to_get_keys
from coord._consensus.raft.membership import is_long, is_name, membership_of
from coord._consensus.raft.membership_changes import fits
from coord._consensus.security.keys import Keys, check_keys
from coord._consensus.storage.directory import DamagedIdentity, read_identity
from coord._consensus.storage.files import OsFiles
from coord._logs.logs import Log
from coord._member.seeds import Seeds
from coord._platform.containers import ephemeral_platform
from coord._settings import variables
from coord._settings.paths import expand_path
from coord._text.strings import shortened, split_list
from coord.errors import ConfigurationError, IdentityError
from coord.metrics.default_registry import GLOBAL_REGISTRY, Registry, Unset
from coord.options import Options
from coord.peer_list import MEMBERS_MAX, DnsName
from coord.transports.address import (
    every_interface,
    has_same_port_or_path,
    is_ephemeral_port,
    is_local,
    is_wildcard,
    loopback_of,
    parse_bind,
    parse_peer,
)

_log = Log("coord.host")

#: The default name of the member in a single-member group.
ALONE = "node"
#: The valid values of `voters`.
VOTERS = (3, 5, 7)
#: A generated name has at most 63 characters, so that it is not a long name (see `is_long`).
_HOST_NAME_MAX, _SUFFIX_BYTES = 54, 4

TWO_HOSTS_RISK = (
    "Two machines are worse than one: a majority needs both, so stopping either machine stops the other too."
)
TWO_HOSTS_REMEDY = (
    "Run `coord node` as a witness on a third machine, or store the group in PostgreSQL. `coord move` takes the data "
    "there. See docs/guides/daemon.md."
)


@dataclass(frozen=True, kw_only=True)
class MemberConfig:
    """The unvalidated arguments of `coord.Node` that describe the member. `MemberBackend` validates them."""

    name: str | None = None
    bind: str | None = None
    advertise: str | None = None
    peers: Mapping[str, str] | DnsName | str | None = None
    data_dir: str | os.PathLike[str] | None = None
    group: str = "coord"
    options: Options = field(default_factory=Options)
    keys: Keys | None = None
    registry: Registry | Unset | None = GLOBAL_REGISTRY
    metrics: int | str | None = None
    insecure: bool = False
    expect: int | None = None
    join: bool = False
    seeds: Sequence[str] | str | None = None
    leave_on_stop: bool = False
    voters: int | None = None
    on_majority_lost: Literal["wait", "recover"] = "wait"
    #: Log the problems of the application's work. The temporary group of a test run leaves work unserved on purpose.
    logs_work: bool = True


@dataclass(frozen=True, kw_only=True)
class StartPolicy:
    """Determines which problems make the start of a member fail."""

    #: Whether the start fails if the metrics cannot be served. Otherwise the member runs without them.
    needs_metrics: bool = True
    #: Called whenever the timeout expires while the member is loading its data. If it returns True, the timeout starts
    #: again.
    extends: Callable[[], bool] | None = None

    def is_extended(self) -> bool:
        return self.extends is not None and self.extends()


def check_group(group: str) -> None:
    if not isinstance(group, str) or not group or len(group.encode(errors="replace")) > 255:
        raise ConfigurationError(f"group={group!r}: expected a name of 1 to 255 bytes")


def sort_peers(peers: Mapping[str, str] | DnsName | None) -> tuple[DnsName | None, Mapping[str, str] | None]:
    """Return `(dns_name, None)` if `peers` is a DNS name that must be resolved, and `(None, peers)` otherwise."""
    return (peers, None) if isinstance(peers, DnsName) else (None, peers)


def configured_deployment(config: MemberConfig) -> Deployment:
    """Return the deployment that the settings describe, for a member that cannot read its stored membership."""
    if config.voters:
        return Deployment.ELASTIC
    peers = peer_list.read(config.peers) if isinstance(config.peers, str) else config.peers
    if isinstance(peers, Mapping) and len(peers) > 1:
        return deployment_of(config.name or ALONE, peers, is_elastic=False)
    # A member that accepts connections may have gained peers that its settings do not list.
    return Deployment.UNKNOWN if config.bind or config.seeds or peers else Deployment.SINGLE


def check_members(
    name: str | None,
    bind: str | None,
    advertise: str | None,
    group: str,
    peers: Mapping[str, str] | None,
    data_dir: str | None = None,
) -> dict[str, str]:
    """Validate the arguments, and return all members' addresses by name, including this member's advertised address."""
    check_group(group)
    own = name if name is not None else ALONE
    if not isinstance(own, str) or not is_name(own):
        raise ConfigurationError(
            f"name={name!r}: expected 1 to 253 visible ASCII characters without spaces, such as 'a'"
        )
    if bind is not None:
        parse_bind(bind, "bind")
    if advertise is not None:
        parse_peer(advertise, "advertise")
    if not peers:
        return {own: advertise or bind or ""}
    if not isinstance(peers, Mapping):
        raise ConfigurationError(
            f"peers={peers!r}: expected names and addresses, such as {{'a': 'tcp://10.0.0.1:7400', ...}}"
        )
    if name is None:
        raise ConfigurationError(f"name is missing. Set it to this member's name in peers: {_list(peers)}.")
    for peer, address in peers.items():
        if not isinstance(peer, str) or not is_name(peer):
            raise ConfigurationError(f"peers: {peer!r} is not a valid name. Use 1 to 253 visible ASCII characters.")
        parse_peer(address, f"peers[{peer!r}]")
    if own not in peers:
        remedy = _how_to_match_peers(own, data_dir)
        raise ConfigurationError(f"peers does not name this member, {own!r}. It lists {_list(peers)}. {remedy}")
    if len(set(peers.values())) != len(peers):
        twice = sorted({address for address in peers.values() if list(peers.values()).count(address) > 1})
        raise ConfigurationError(
            f"peers= assigns {twice[0]!r} to more than one member. Each member needs its own address."
        )
    if any(map(is_long, peers)) and not fits(membership_of(peers)):
        raise ConfigurationError(
            f"peers: the names and addresses of {len(peers)} members do not fit in a message. Shorten them."
        )
    if len(peers) > 1 and bind is None:
        raise ConfigurationError(
            f"bind is missing, so the other members cannot connect. Try bind={_suggested_bind(peers[own])!r}."
        )
    return {**peers, own: advertise or peers[own]}


def _how_to_match_peers(name: str, data_dir: str | None) -> str:
    """Return the remedy for a name that the peers lack. Only the data directory shows which of the two is wrong."""
    try:
        stored = None if data_dir is None else read_identity(OsFiles(), data_dir)
    except OSError, DamagedIdentity, IdentityError:
        stored = None
    if stored is None:
        return "Correct the name, or include all members in peers=."
    if stored.name == name:
        return "Include all members in peers=."
    return (
        f"The data directory {data_dir!r} belongs to member {stored.name!r}, and a member cannot be renamed. "
        f"Set the name to {stored.name!r}."
    )


def has_group_data(data_dir: str | os.PathLike[str] | None) -> bool:
    """Return whether the directory's member has been part of a group. One that cannot be read may have been."""
    try:
        stored = None if data_dir is None else read_identity(OsFiles(), expand_path(data_dir))
    except OSError, DamagedIdentity, IdentityError:
        return True
    return stored is not None and stored.group_number != 0


def _suggested_bind(dialled: str) -> str:
    # A host's own name may resolve to a loopback address there: 127.0.1.1 on Debian.
    address = parse_peer(dialled)
    return dialled if address.numeric or is_local(dialled) else every_interface(address.port)


def _list(names: Iterable[str]) -> str:
    return ", ".join(map(repr, names))


def check_expect(expect: int | None, peers: int | None) -> None:
    """Validate `expect` against the number of `peers`, which is None if it is not known yet."""
    if expect is None:
        return
    if not isinstance(expect, int) or isinstance(expect, bool) or expect < 1:
        raise ConfigurationError(f"expect={expect!r}: expected the number of initial members, or None")
    if peers is not None and not peers // 2 < expect <= peers:
        raise ConfigurationError(
            f"expect={expect} of {peers} peers is invalid. It must be a majority, from {peers // 2 + 1} to {peers}."
        )


def split_seeds(seeds: Sequence[str] | str) -> Sequence[str]:
    """Return the seed addresses as a sequence, without validating them."""
    return split_list(seeds) if isinstance(seeds, str) else seeds


def check_seeding(config: MemberConfig) -> Seeds | None:
    """Check `seeds` and the arguments that depend on it, without any I/O. Return None if there are no seeds.

    With DNS seeds, the result still lacks its resolver, and `name`, `bind` and `advertise` may be None: see
    `coord._backends.discovery`. `config` must have passed `check_members`. Raises ConfigurationError.
    """
    dns = parse_dns(config.seeds, "seeds")
    _check_voters(config, dns)
    if config.seeds is None:
        return None
    if dns is not None:
        _check_dns_addresses(config, dns)
        check_expect(config.expect, None)
        seeds = Seeds((), 0 if config.join else config.expect or config.voters or 0)
    elif config.voters and (config.name is None or config.bind is None):
        raise ConfigurationError(
            f"seeds={config.seeds!r} is a fixed list of addresses, which requires name= and bind=. Pass both, or use "
            "seeds='dns+tcp://HOST:PORT' to discover the addresses through DNS."
        )
    elif config.peers or config.name is None or config.bind is None:
        raise ConfigurationError("seeds= requires name= and bind=, and cannot be combined with peers=.")
    else:
        seeds = check_seeds(config.seeds, config.advertise or config.bind, config.expect, config.join)
    return seeds._replace(voters=config.voters or 0, recover=config.on_majority_lost == "recover")


def _check_voters(config: MemberConfig, dns: DnsSeeds | None) -> None:
    voters, on_majority_lost = config.voters, config.on_majority_lost
    if on_majority_lost not in ("wait", "recover"):
        raise ConfigurationError(f'on_majority_lost={on_majority_lost!r}: expected "wait" or "recover"')
    if on_majority_lost == "recover" and dns is None:
        raise ConfigurationError(
            'on_majority_lost="recover" needs DNS seeds, because only DNS shows that the missing voters are gone. '
            "Pass seeds='dns+tcp://HOST:PORT' and voters=3, or use coord recover."
        )
    if voters is None:
        if dns is not None:
            raise ConfigurationError(
                f"seeds={str(dns)!r} needs voters=, because the members behind a DNS name come and go. Pass voters=3."
            )
        return
    if type(voters) is not int or voters not in VOTERS:
        raise ConfigurationError(
            f"voters={voters!r}: expected 3, 5 or 7. An even number tolerates no more failures than the odd number "
            "below it. For one or two replicas, pass voters=3 and expect=1, and remove expect once you run three."
        )
    if config.peers is not None:
        raise ConfigurationError(
            "voters= cannot be combined with peers=, which is a fixed list of members. Pass seeds= instead of peers=."
        )
    if config.seeds is None:
        raise ConfigurationError("voters= needs seeds=. Pass seeds='dns+tcp://HOST:PORT', or a list of addresses.")
    if config.data_dir is None:
        raise ConfigurationError("voters= needs data_dir=. The directory may be on ephemeral storage.")
    if config.leave_on_stop:
        raise ConfigurationError(
            "voters= cannot be combined with leave_on_stop=True. With voters=, a member always leaves the group on a "
            "clean shutdown. Remove leave_on_stop or COORD_LEAVE_ON_STOP."
        )


def _check_dns_addresses(config: MemberConfig, dns: DnsSeeds) -> None:
    """Reject addresses that DNS could never return. Also reject listening on all interfaces without CURVE keys."""
    if config.advertise is not None:
        advertise = parse_peer(config.advertise, "advertise")
        if advertise.port != dns.port or not advertise.fixed:
            raise ConfigurationError(
                f"advertise={config.advertise!r} cannot match a DNS record of {dns}. Pass an IP address with its port, "
                f"as in 'tcp://10.0.0.1:{dns.port}', or omit advertise."
            )
    if config.bind is not None:
        bind = parse_bind(config.bind)
        if not bind.port or (config.advertise is None and bind.port != dns.port):
            raise ConfigurationError(
                f"bind={config.bind!r} does not use the port of {dns}, so the other members cannot connect. Omit bind, "
                "or use that port. If that port is forwarded to another one, also pass advertise."
            )
        if config.advertise is None and not bind.numeric and bind.host != "*":
            raise ConfigurationError(
                f"bind={config.bind!r} uses a name, but {dns} lists IP addresses. Omit bind, bind to an IP address, "
                "or also pass advertise."
            )
    elif config.keys is None and not config.insecure:
        raise ConfigurationError(
            f"seeds={str(dns)!r} needs keys. The member would listen on port {dns.port} of every interface, and any "
            f"process that can connect could write. {how_to_get_keys(has_data=has_group_data(config.data_dir))}"
        )


def own_address(config: MemberConfig) -> str | None:
    """Return the normalized IP address from `advertise`, or from `bind` if `advertise` is not set.

    Return None if neither is set, or if the address is a wildcard. `config` must have DNS seeds, and must have passed
    `check_seeding`.
    """
    given = config.advertise or config.bind
    host = "*" if given is None else parse_bind(given).host
    if host == "*" or (address := ipaddress.ip_address(host)).is_unspecified:
        return None
    return str(address)


def generate_name() -> str:
    """Return a new member name: the first label of the host name, and a random suffix."""
    label = socket.gethostname().partition(".")[0]
    host = "".join(letter for letter in label if letter.isascii() and (letter.isalnum() or letter in "-_"))
    return f"{shortened(host, _HOST_NAME_MAX, '--') or ALONE}-{os.urandom(_SUFFIX_BYTES).hex()}"


def check_member_keys(config: MemberConfig) -> Keys | None:
    """Validate and return `config.keys`. If the member's name has not been generated yet, a sample name is used."""
    generated = config.name is None and config.voters is not None
    return check_keys(config.keys, generate_name() if generated else config.name or ALONE, generated=generated)


def check_seeds(seeds: Sequence[str] | str, own: str, expect: int | None, join: bool) -> Seeds:
    """Validate a static list of seeds. `own` is the address at which other members dial this member."""
    given = split_seeds(seeds)
    if not isinstance(given, list | tuple) or not 0 < len(given) <= MEMBERS_MAX:
        raise ConfigurationError(
            f"seeds={seeds!r}: expected a list of 1 to {MEMBERS_MAX} addresses, such as ['tcp://10.0.0.1:7400', ...]"
        )
    for address in given:
        parse_peer(address, "seeds")
    parse_peer(own, "advertise (which defaults to bind)")
    check_expect(expect, None)
    addresses = tuple(dict.fromkeys(given))
    if expect == len(addresses) + 1 and own not in addresses:
        addresses += (own,)
    if expect is not None and not join and expect <= len(addresses) // 2:
        raise ConfigurationError(
            f"expect={expect} of {len(addresses)} seeds is not a majority, so the remaining seeds could bootstrap a "
            f"second group. Set expect to at least {len(addresses) // 2 + 1}, or list fewer seeds."
        )
    return Seeds(addresses, 0 if join else expect or len(addresses))


def warn_about_listener(name: str, bind: str, dialled: str, *, insecure: bool) -> None:
    """Log warnings about the member's listening address. `dialled` is the address that other members dial."""
    if insecure:  # logged at every start, and shown by a gauge
        _log.warning("%s: insecure: anyone who can connect to %s can read and write all data", name, bind)
    _check_dialled(name, bind, dialled)
    port = parse_bind(bind).port
    if not (parse_bind(bind).numeric or is_local(bind) or is_wildcard(bind)):
        Lookup(partial(_warn_if_loopback, name, bind))  # a slow name server must not delay the start
    if is_ephemeral_port(port):
        _log.warning(
            "%s: port %d is in the ephemeral range, so an outgoing connection may be using it when this member "
            "restarts. Choose a lower port, or add it to net.ipv4.ip_local_reserved_ports.",
            *(name, port),
        )


def _warn_if_loopback(name: str, bind: str) -> None:
    if loopback := loopback_of(bind):
        _log.warning(
            "%s: other machines cannot connect to this member, because %s resolves to the loopback address %s here "
            "(see /etc/hosts). Set COORD_BIND (bind=) to %s, and keep the host name in COORD_PEERS or COORD_ADVERTISE. "
            "If all members run on this machine, bind to %s.",
            *(name, bind, loopback, every_interface(parse_bind(bind).port), loopback),
        )


def warn_about_fixed_member(name: str, directory: str, addresses: Iterable[str]) -> None:
    """Warn if a member of a fixed group keeps its data in a directory that belongs to one container.

    A group whose `addresses` are all local is exempt, because it is normally part of a test.
    """
    if variables.is_single_machine() or all(map(is_local, filter(None, addresses))):
        return
    if platform := ephemeral_platform(directory):
        _log.warning(
            "%s: data_dir %s is not a persistent volume on %s. When this container is replaced, the group refuses the "
            "new one, and a rolling deployment stops the group and deletes its data. Mount a volume there, and replace "
            "the members one at a time (see docs/operations/members.md). For containers without volumes, use "
            "COORD_SEEDS and COORD_VOTERS (see docs/operations/kubernetes.md).",
            *(name, directory, platform),
        )


def warn_about_even_size(name: str, members: int) -> None:
    """Warn that a group is about to be bootstrapped with an even number of members."""
    if members == 2:
        _log.warning("%s: this group has 2 members. %s %s", name, TWO_HOSTS_RISK, TWO_HOSTS_REMEDY)
        return
    _log.warning(
        "%s: a group of %d members tolerates no more failures than a group of %d. Use an odd number.",
        *(name, members, members - 1),
    )


def _check_dialled(name: str, bind: str, dialled: str) -> None:
    """Warn if the dialled address and the listen address have different ports or socket paths."""
    if not has_same_port_or_path(dialled, bind):
        _log.warning(
            "%s: this member listens on %s, but peers lists it at %s. Correct one of the addresses, or pass "
            "advertise=%r if that address is forwarded to this member.",
            *(name, bind, dialled, dialled),
        )


def check_exposure(config: MemberConfig) -> bool:
    """Return whether other machines can connect without a key. Raise ConfigurationError if that is not allowed.

    A host name counts even if it resolves to a loopback address today, because that can change.
    """
    exposed = config.keys is None and config.bind is not None and not is_local(config.bind)
    if exposed and not config.insecure:
        raise ConfigurationError(
            f"bind={config.bind!r} may be reachable from other machines, and there are no keys, so anyone who can "
            f"connect could write. {how_to_get_keys(has_data=has_group_data(config.data_dir))}"
        )
    return exposed
