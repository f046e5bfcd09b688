"""The members of a group, read from a text: a list, a pattern, an environment variable or a DNS name.

A member keeps its name for ever, but its address may change; so a text must give the same names each time it is read.
`read` looks at the text alone; `resolve` asks name servers, only at a start and for a limited time.

What must not live here: the membership itself, which the log keeps once a group is founded (`coord.raft.membership`).
"""

from __future__ import annotations

import os
import re
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from itertools import product

from coord.errors import ConfigurationError, Unavailable
from coord.raft.membership import is_name
from coord.system.clock import clock
from coord.system.texts import split_list, variable
from coord.transports.address import endpoint_of, parse_peer

ENVIRONMENT = "COORD_PEERS"
#: The largest number of members in a group.
MEMBERS_MAX = 99
#: Seconds for which a start asks name servers, unless it is given a timeout; and seconds between two attempts.
RESOLVE_SECONDS = 30.0
_RETRY_SECONDS = 0.5
_RANGE = re.compile(r"\{([0-9]{1,6})\.\.([0-9]{1,6})\}")
_DNS = re.compile(r"dns\+tcp://(?P<host>[^:\[\]\s/?{}]+):(?P<port>[0-9]{1,5})(?:\?members=(?P<members>[0-9]{1,3}))?")
_EXAMPLES = (
    "write a=tcp://10.0.0.1:7400,b=tcp://10.0.0.2:7400,c=..., or app-{0..2}.app:7400, or "
    "dns+tcp://app.internal:7400?members=3"
)

#: Returns the host name of each member behind one host name. It asks name servers, so it may block.
LookUp = Callable[[str], list[str]]


class Peers(Mapping[str, str]):
    """The members' addresses by name, as a read-only mapping, and the source of the list."""

    def __init__(self, addresses: Mapping[str, str], source: str) -> None:
        self._addresses = dict(addresses)
        #: For people: "--peers", "the environment variable COORD_PEERS", "the DNS name app.internal".
        self.source = source

    def __getitem__(self, name: str) -> str:
        return self._addresses[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._addresses)

    def __len__(self) -> int:
        return len(self._addresses)

    def __repr__(self) -> str:
        return f"Peers({self._addresses!r}, {self.source!r})"


@dataclass(slots=True, frozen=True)
class DnsName:
    """Members behind one host name, which has an address record for each of them. `resolve` finds them."""

    host: str
    port: int
    #: How many members there must be. Without this, the few that the DNS knows at a start could found a group.
    members: int
    field: str


def read(text: str, field: str = "peers", environment: Mapping[str, str] | None = None) -> Peers | DnsName:
    """Read `text` without asking a name server. ConfigurationError names `field`, the mistake, and a text that works.

    - `a=tcp://10.0.0.1:7400,b=...`: names and addresses, separated by commas or line breaks.
    - `app-{0..2}.app:7400`: the hosts `app-0.app`, `app-1.app` and `app-2.app`; the first part of a host name is the
      member's name. With names of your own, as in `n{0..2}=tcp://10.0.0.{4..6}:7400`, both sides count up together.
    - `env:NAME`, or `env:` for COORD_PEERS: the text in that environment variable.
    - `dns+tcp://app.internal:7400?members=3`: see `DnsName`.
    """
    text = text.strip()
    if text.startswith("env:"):
        name = text[len("env:") :] or ENVIRONMENT
        value = variable(name, os.environ if environment is None else environment)
        if not value or value.startswith("env:"):
            what = "is not set" if not value else f"is {value!r}, which names another one"
            raise ConfigurationError(f"{field}: the environment variable {name} {what}; in it, {_EXAMPLES}")
        return read(value, f"{field}, by the environment variable {name}")
    if text.startswith("dns+"):
        return _read_dns(text, field)
    return Peers(_read_list(text, field), field)


def find(peers: str, timeout: float = RESOLVE_SECONDS, field: str = "peers") -> Peers:
    """`read`, then `resolve` if that is needed: blocks for `timeout` seconds at the most."""
    found = read(peers, field)
    return found if isinstance(found, Peers) else resolve(found, timeout)


# ---------------------------------------------------------------------------------------------------------------------
# Lists and patterns.


def _read_list(text: str, field: str) -> dict[str, str]:
    peers: dict[str, str] = {}
    for part in split_list(text):
        for name, address in _expand(part, field):
            if name in peers:
                raise ConfigurationError(f"{field}: {name!r} is named twice; each member needs a name of its own")
            peers[name] = address
    if not peers:
        raise ConfigurationError(f"{field} names no member; {_EXAMPLES}")
    if len(peers) > MEMBERS_MAX:
        raise ConfigurationError(f"{field} names {len(peers)} members, more than the {MEMBERS_MAX} a group can have")
    return peers


def _expand(part: str, field: str) -> Iterator[tuple[str, str]]:
    """The members that one part of a list stands for."""
    name, separator, address = map(str.strip, part.partition("="))
    if separator and (not name or not address):
        raise ConfigurationError(f"{field}: {part!r} is not NAME=ADDRESS; {_EXAMPLES}")
    if not separator:
        if _RANGE.search(part) is None:
            raise ConfigurationError(f"{field}: {part!r} is not NAME=ADDRESS, nor a pattern with {{0..2}}; {_EXAMPLES}")
        for expanded in _numbered(part, field):
            host = expanded.removeprefix("tcp://")
            yield _checked(host.partition(":")[0].partition(".")[0], f"tcp://{host}", field)
        return
    names, addresses = _numbered(name, field), _numbered(address, field)
    if len(names) != len(addresses):
        raise ConfigurationError(
            f"{field}: {part!r} gives {len(names)} names and {len(addresses)} addresses; the numbers in {{}} on both "
            "sides of = go together, so give as many on either"
        )
    for pair in zip(names, addresses, strict=True):
        # The node checks a plain list itself, with its other settings.
        yield _checked(*pair, field) if len(names) > 1 else pair


def _numbered(text: str, field: str) -> list[str]:
    """Every text that `text` stands for: each {low..high} is replaced by its numbers, and the last range counts
    fastest. Leading zeros are kept: {08..10} is 08, 09, 10."""
    pieces: list[list[str]] = []
    end, count = 0, 1
    for found in _RANGE.finditer(text):
        low, high = found[1], found[2]
        numbers = range(int(low), int(high) + 1)
        count *= len(numbers)
        if not numbers or count > MEMBERS_MAX:
            why = "counts down" if not numbers else f"stands for more than {MEMBERS_MAX} members"
            raise ConfigurationError(f"{field}: {found[0]} in {text!r} {why}; write for example {{0..2}}")
        pieces += [[text[end : found.start()]], [str(number).zfill(len(low)) for number in numbers]]
        end = found.end()
    pieces.append([text[end:]])
    if "{" in "".join(piece[0] for piece in pieces):
        raise ConfigurationError(
            f"{field}: {text!r} has braces that are no range of numbers; write for example {{0..2}}"
        )
    return ["".join(combination) for combination in product(*pieces)]


def _checked(name: str, address: str, field: str) -> tuple[str, str]:
    if not is_name(name):
        raise ConfigurationError(
            f"{field}: {name!r}, of {address!r}, cannot be a member's name: 1 to 253 visible ASCII characters; name "
            "the members yourself, as in n{0..2}=tcp://..."
        )
    parse_peer(address, field)
    return name, address


# ---------------------------------------------------------------------------------------------------------------------
# The DNS.


def _read_dns(text: str, field: str) -> DnsName:
    if text.startswith("dns+srv://"):
        raise ConfigurationError(
            f"{field}: {text!r} asks for SRV records, which Python cannot ask for by itself; give one host name with "
            "an address record for each member, as dns+tcp://app.internal:7400?members=3, or a pattern, as "
            "app-{0..2}.app:7400"
        )
    match = _DNS.fullmatch(text)
    if match is None:
        raise ConfigurationError(f"{field}: {text!r} is not dns+tcp://HOST:PORT?members=N; {_EXAMPLES}")
    if not match["members"] or not 1 <= int(match["members"]) <= MEMBERS_MAX:
        raise ConfigurationError(
            f"{field}: {text!r} does not say how many members there are, 1 to {MEMBERS_MAX}; without that, those that "
            f"the DNS happens to know at a start could found a group by themselves; add ?members=3"
        )
    parse_peer(f"tcp://{match['host']}:{match['port']}", field)
    return DnsName(match["host"], int(match["port"]), int(match["members"]), field)


def resolve(wanted: DnsName, timeout: float = RESOLVE_SECONDS, look_up: LookUp | None = None) -> Peers:
    """Ask name servers again and again, until they know all members. Blocks for `timeout` seconds at the most, however
    slow they are.

    The reverse record of a member's address gives its host name, and the first part of that is the member's name: for
    the pods of a StatefulSet, the name of the pod. Members dial each other by host name, because an address changes
    when a pod moves.

    ConfigurationError: too many members, an invalid name, or one name twice. Unavailable: not all are known in time.
    """
    ask = look_up or host_names
    deadline = clock() + timeout
    outcome: list[list[str] | OSError] = []
    news = threading.Condition()

    def work() -> None:
        # On a thread of its own, because a silent name server can block it for minutes.
        while clock() < deadline:
            try:
                found: list[str] | OSError = ask(wanted.host)
            except OSError as error:
                found = error
            with news:
                outcome[:] = [found]
                news.notify_all()
                if enough(found) or news.wait_for(lambda: clock() >= deadline, _RETRY_SECONDS):
                    return

    def enough(found: list[str] | OSError) -> bool:
        return not isinstance(found, OSError) and len(found) >= wanted.members

    thread = threading.Thread(target=work, name="coord-discovery", daemon=True)
    thread.start()
    with news:
        news.wait_for(lambda: bool(outcome) and enough(outcome[0]), max(0.0, deadline - clock()))
        last = outcome[0] if outcome else OSError("no name server has answered")
    if isinstance(last, OSError) or len(last) < wanted.members:
        known = str(last) if isinstance(last, OSError) else f"it knows {', '.join(last) or 'none'}"
        raise Unavailable(
            f"{wanted.field}: the DNS name {wanted.host} does not have {wanted.members} members within {timeout:g} s: "
            f"{known}; have it list all from the start, also those that are not ready, or name the members"
        )
    return _named(wanted, last)


def host_names(host: str) -> list[str]:
    """The host names of all addresses of `host`, each once. OSError: `host` is unknown, or an address has no name."""
    rows = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    names: dict[str, None] = {}
    for family, _, _, _, sockaddr in rows:
        if family in (socket.AF_INET, socket.AF_INET6):
            name, _ = socket.getnameinfo(sockaddr, socket.NI_NAMEREQD)
            names[name.lower()] = None
    return sorted(names)


def _named(wanted: DnsName, hosts: list[str]) -> Peers:
    field, host = wanted.field, wanted.host
    if len(hosts) > wanted.members:
        raise ConfigurationError(
            f"{field}: the DNS name {host} has {len(hosts)} members, {', '.join(hosts)}, and not {wanted.members}; say "
            "members= as many as the group is founded with, or name the members"
        )
    peers: dict[str, str] = {}
    for found in hosts:
        name, address = _checked(found.partition(".")[0], endpoint_of(found, wanted.port), field)
        if name in peers:
            raise ConfigurationError(
                f"{field}: two hosts of the DNS name {host}, {found} and {peers[name]}, would both be called {name!r}; "
                "name the members"
            )
        peers[name] = address
    return Peers(peers, f"the DNS name {host}")
