"""Parses DNS seeds of the form `dns+tcp://HOST:PORT`, and resolves them without blocking the caller.

Unlike `peers="dns+tcp://...?members=3"` (`coord.peer_list`), the addresses have no names and change over time.

Until DNS lists a new host, its member advertises the source address that would reach the listed hosts. If the name does
not resolve at all, a Linux machine with exactly one address, besides loopback and link-local ones, advertises that.
"""

import ipaddress
import os
import re
import socket
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from coord._concurrency.dns import DnsAnswer, Lookup
from coord._logs.logs import Log
from coord._platform.clock import clock
from coord._text.strings import split_list
from coord.errors import ConfigurationError
from coord.transports.address import HOST_BYTES_MAX, endpoint_of

_log = Log("coord.net")

#: Seconds between two lookups while the caller waits for a change, and when idle. A lookup may take two queries (A and
#: AAAA), so the second value keeps a process at one query per 5 s.
URGENT_SECONDS, IDLE_SECONDS = 1.0, 10.0
#: A larger answer counts as a failed lookup. It is not truncated, because a partial list could allow a second group.
ADDRESSES_MAX = 4096

_LABEL = r"[A-Za-z0-9_-]{1,63}"
_FORMAT = re.compile(rf"dns\+tcp://(?P<host>{_LABEL}(?:\.{_LABEL})*\.?):(?P<port>[0-9]{{1,5}})")
_EXAMPLE = "dns+tcp://orders:7400"


class DnsSeeds(NamedTuple):
    """A DNS name and a port.

    The name resolves to the addresses of a group's processes, which all listen on that port.
    """

    host: str
    port: int

    def __str__(self) -> str:
        return f"dns+tcp://{self.host}:{self.port}"


def parse_dns(given: object, field: str) -> DnsSeeds | None:
    """Parse the `dns+` address in `given`, which is a string or a list of strings. Return None if there is none.

    Raises ConfigurationError, naming `field`, if the address is malformed or is not the only one.
    """
    items = split_list(given) if isinstance(given, str) else given if isinstance(given, Sequence) else ()
    text = next((item for item in items if isinstance(item, str) and item.startswith("dns+")), None)
    if text is None:
        return None
    if len(items) > 1:
        raise ConfigurationError(
            f"{field}: {text!r} cannot be combined with other addresses. Pass it as the only address."
        )
    if text.startswith("dns+srv://"):
        raise ConfigurationError(f"{field}: SRV records are not supported. Use A or AAAA records, as in {_EXAMPLE}.")
    if "?" in text:
        raise ConfigurationError(
            f"{field}: {text!r} takes no parameters. '?members=' applies only to peers=. Use the form {_EXAMPLE}."
        )
    match = _FORMAT.fullmatch(text)
    if match is None or len(match["host"]) > HOST_BYTES_MAX or not 0 < int(match["port"]) < 1 << 16:
        raise ConfigurationError(
            f"{field}: {text[:300]!r} is not dns+tcp://HOST:PORT with a valid host name and a port from 1 to 65535. "
            f"A valid example is {_EXAMPLE}."
        )
    if match["host"].replace(".", "").isdigit():
        raise ConfigurationError(
            f"{field}: {text!r} has an IP address instead of a host name. Use a name with an address record for each "
            f"process, or a list of addresses such as {text.removeprefix('dns+')}."
        )
    return DnsSeeds(match["host"], int(match["port"]))


def look_up_seeds(seeds: DnsSeeds, family: int = socket.AF_UNSPEC) -> DnsAnswer:
    """Resolve `seeds` once. Blocks for as long as the name server takes. A failure is returned in `DnsAnswer.error`.

    The answer has one address family, so that a dual-stack host is listed once: `family`, or if that is unspecified,
    IPv4 if there is an A record and otherwise IPv6.
    """
    started = clock()
    try:
        rows = socket.getaddrinfo(seeds.host, seeds.port, family, socket.SOCK_STREAM)
    except OSError as error:
        return DnsAnswer((), f"the DNS name {seeds.host} does not resolve ({error.strerror or error})", started)
    if family == socket.AF_UNSPEC:
        family = socket.AF_INET if any(row[0] == socket.AF_INET for row in rows) else socket.AF_INET6
    hosts = sorted({ipaddress.ip_address(row[4][0]) for row in rows if row[0] == family}, key=int)
    if not hosts:
        kind = "IPv4" if family == socket.AF_INET else "IPv6"
        return DnsAnswer((), f"the DNS name {seeds.host} has no {kind} address", started)
    if len(hosts) > ADDRESSES_MAX:
        return DnsAnswer((), f"the DNS name {seeds.host} has more than {ADDRESSES_MAX} addresses", started)
    return DnsAnswer(tuple(endpoint_of(str(host), seeds.port) for host in hosts), "", started)


class DnsResolver:
    """Keeps the addresses of DNS seeds current, for use as `Seeds.dns`. Only one thread may call it at a time.

    At most one lookup is in flight. A forked child can keep using the object.
    """

    def __init__(self, seeds: DnsSeeds, family: int = socket.AF_UNSPEC) -> None:
        self.seeds = seeds
        #: Passed to `look_up_seeds`.
        self.family = family
        self._answer, self._pid = DnsAnswer(), os.getpid()
        self._lookup: Lookup[DnsAnswer] | None = None

    def __str__(self) -> str:
        """Return the seeds as the user wrote them. The control socket reports this to `coord doctor`."""
        return str(self.seeds)

    def __call__(self, urgent: bool) -> DnsAnswer:
        """Return the latest DNS result, and start a lookup if one is due. This never waits for a name server."""
        self._collect()
        if self._lookup is None and clock() >= self._answer.resolved_at + (URGENT_SECONDS if urgent else IDLE_SECONDS):
            self._lookup, self._pid = Lookup(partial(look_up_seeds, self.seeds, self.family)), os.getpid()
        return self._answer

    def wait(self, timeout: float) -> DnsAnswer:
        """Start a lookup if one is due, wait up to `timeout` seconds for it, and return the latest DNS result."""
        self(True)
        if self._lookup is not None:
            self._lookup.wait(timeout)
        self._collect()
        return self._answer

    def _collect(self) -> None:
        lookup = self._lookup
        if lookup is None or not lookup.is_done:
            return
        self._lookup = None
        if lookup.result is None and self._pid != os.getpid():
            return  # a fork interrupted it, so repeat it immediately
        failure = DnsAnswer((), f"the DNS name {self.seeds.host} cannot be looked up ({lookup.error})", clock())
        before, answer = self._answer, lookup.result or failure
        self._answer = answer
        if answer.error and answer.error != before.error:
            _log.warning("%s: %s. Retrying. Check the name if this persists.", self.seeds, answer.error)
        elif before.error and not answer.error:
            _log.warning("%s resolves again", self.seeds)
