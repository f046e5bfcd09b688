"""The DNS check of `coord doctor`: DNS must list every running member, and have enough addresses to bootstrap."""

from collections.abc import Mapping

from coord._backends.discovery import LOOPBACK_SEEDS_REMEDY, family_of, local_address
from coord._backends.dns_seeds import DnsResolver
from coord._backends.member_config import MemberConfig, has_group_data, own_address
from coord.cli.diagnostics.checks import ERROR, PASSED, WARNING, Finding, MemberSetup
from coord.transports.address import endpoint_of, is_local, is_wildcard

#: A finding names at most this many addresses.
_SHOWN_MAX = 8
_WHY = "DNS must list every running member, or a second group can form."
_LIST_ALL = (
    "List every process in DNS, even if it is not ready (Kubernetes: a headless Service with publishNotReadyAddresses: "
    "true). A new pod may be missing for 30 s."
)


def check_dns(setup: MemberSetup, running: Mapping[str, str], timeout: float) -> Finding | None:
    """Resolve the DNS seeds as the member would, within `timeout` seconds. Returns None if DNS seeds are not used.

    running: the addresses of the other members that have responded, by name.
    """
    seeds = setup.dns
    if seeds is None:
        return None
    given = MemberConfig(bind=setup.bind, advertise=setup.advertise)
    answer = DnsResolver(seeds, family_of(given)).wait(timeout)
    listed = answer.addresses
    if not listed:
        found = answer.error or f"the name server did not respond to the query for {seeds.host}"
        return Finding("dns", ERROR, found, _WHY, f"Check the name in --seeds. {_LIST_ALL}")
    shown = ", ".join(listed[:_SHOWN_MAX]) + (", ..." if len(listed) > _SHOWN_MAX else "")
    found = f"{seeds.host} has {len(listed)} address{'es' * (len(listed) > 1)}: {shown}"
    if missing := [f"{name} at {address}" for name, address in running.items() if address not in listed]:
        return Finding(
            "dns", ERROR, f"{found}. These running members are not listed: {', '.join(missing)}", _WHY, _LIST_ALL
        )
    host = own_address(given) or local_address(listed)
    # A running member reports the address that it has discovered as `advertise`, so only `bind` shows the intention.
    if host is not None and is_wildcard(setup.bind or "") and is_local(endpoint_of(host, seeds.port)):
        found = f"{found}. Other machines cannot reach this member at the loopback address {host}"
        return Finding("dns", WARNING, found, _WHY, LOOPBACK_SEEDS_REMEDY)
    if host is None or endpoint_of(host, seeds.port) not in listed:
        why = (
            "A process that DNS does not list can join a group, but cannot bootstrap one. A virtual IP does not count."
        )
        return Finding(
            "dns", WARNING, f"{found}. This machine{f' ({host})' * bool(host)} is not listed", why, _LIST_ALL
        )
    if len(listed) < setup.expect and not setup.peers and not has_group_data(setup.data_dir):
        why = f"A new group bootstraps only when DNS lists expect={setup.expect} addresses."
        return Finding("dns", WARNING, found, why, "Start more replicas, or pass --expect 1 for one or two replicas.")
    return Finding("dns", PASSED, found, _WHY)
