"""The alerts that each fault fires, with real members, a real Prometheus and the shipped rules.

The faults are injected concurrently, each into its own group, because most of the time is spent waiting for alerts.
Two faults run with `-m slow`, and all of them if COORD_ALERTS=all is also set.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing

import pytest

from coord.metrics.alerts import render
from real.metrics import faults
from real.metrics.faults import LoadedGroup
from real.metrics.prometheus import FASTER, PROGRAM, Prometheus, unexpected
from support.ports import free_addresses
from support.waiting import LONG_WAIT, until

#: Each fault, and the alerts that it must fire.
FAULTS: dict[str, tuple[Callable[[LoadedGroup], None], set[str]]] = {
    "leader killed": (faults.kill_leader, {"CoordPeerUnreachable", "CoordNoFailureTolerance"}),
    "member stopped": (faults.pause_member, {"CoordPeerUnreachable", "CoordNoFailureTolerance"}),
    "disk full": (faults.fill_disk, {"CoordDiskFull", "CoordNoFailureTolerance"}),
    "loop starved": (faults.starve_loop, {"CoordLoopStarved"}),
    "lock lost": (faults.lose_lock, {"CoordLocksLost"}),
}

if os.environ.get("COORD_ALERTS") != "all":
    FAULTS = {name: FAULTS[name] for name in ("leader killed", "lock lost")}

pytestmark = [pytest.mark.slow, pytest.mark.skipif(PROGRAM is None, reason="needs Debian's package prometheus")]


class MonitoredGroups:
    """One group for each fault, and the Prometheus that scrapes them all."""

    def __init__(self, groups: dict[str, LoadedGroup], prometheus: Prometheus) -> None:
        self.groups = groups
        self._prometheus = prometheus

    def scraped(self, times: int) -> bool:
        """Return whether every member has been scraped at least that many times."""
        found = self._prometheus.query(f"count_over_time(coord_up[1h]) >= {times}")
        return len(found) == sum(len(group.targets) for group in self.groups.values())

    def pending(self, group: str = ".*") -> set[str]:
        return self._alerts(f'ALERTS{{group=~"{group}",alertstate="pending"}}')

    def fired(self, group: str = ".*") -> set[str]:
        """Return the alerts that have fired, including those that have resolved."""
        return self._alerts(f'max_over_time(ALERTS{{group=~"{group}",alertstate="firing"}}[1h])')

    def _alerts(self, selected: str) -> set[str]:
        return {series["metric"]["alertname"] for series in self._prometheus.query(selected)}


@pytest.fixture(scope="module")
def healthy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MonitoredGroups]:
    directory, addresses = tmp_path_factory.mktemp("groups"), free_addresses()
    groups = {name: LoadedGroup(directory / name, name, addresses) for name in FAULTS}
    with ExitStack() as running:
        if "disk full" in groups:
            try:
                running.enter_context(closing(groups["disk full"].limit_disk()))
            except PermissionError:
                pytest.skip("platform: needs to mount a small disk")
        for group in groups.values():
            running.enter_context(group)
        targets = [target for group in groups.values() for target in group.targets]
        yield MonitoredGroups(groups, running.enter_context(Prometheus(directory, targets, render(faster=FASTER))))


@pytest.fixture(scope="module")
def faulty(healthy: MonitoredGroups) -> MonitoredGroups:
    until(lambda: healthy.scraped(1), "every member is scraped")
    for name, (fault, _) in FAULTS.items():
        fault(healthy.groups[name])
    return healthy


def test_healthy_groups_fire_no_alerts(healthy: MonitoredGroups) -> None:
    until(lambda: healthy.scraped(10), "every member is scraped several times")
    until(lambda: not unexpected(healthy.pending()), "no alert from the startup is pending")
    assert not unexpected(healthy.fired())


@pytest.mark.parametrize("name", FAULTS)
def test_a_fault_fires_its_own_alerts_and_no_others(faulty: MonitoredGroups, name: str) -> None:
    expected = FAULTS[name][1]
    until(lambda: expected <= faulty.fired(name), f"the alerts {expected} fire", LONG_WAIT)
    until(lambda: not unexpected(faulty.pending(name)), "no other alert is pending")
    assert not unexpected(faulty.fired(name) - expected)
