"""Which alerts follow a fault: real members, real faults, a real Prometheus, and the rules as they are shipped.

They happen at once, each to a group of its own: what takes long is the waiting for alerts. Two run every time, all with
COORD_ALERTS=all.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing

import pytest

from coord.metrics.alerts import render
from monitoring import faults
from monitoring.faults import Watched
from monitoring.prometheus import FASTER, PROGRAM, Prometheus, unexpected
from support.ports import free_addresses
from support.waiting import until

#: What happens, and what is meant to fire then.
FAULTS: dict[str, tuple[Callable[[Watched], None], set[str]]] = {
    "leader killed": (faults.kill_leader, {"CoordPeerUnreachable", "CoordNoFailureTolerance"}),
    "member stopped": (faults.stop_member, {"CoordPeerUnreachable", "CoordNoFailureTolerance"}),
    "disk full": (faults.fill_disk, {"CoordDiskFull", "CoordNoFailureTolerance"}),
    "loop starved": (faults.starve_loop, {"CoordLoopStarved"}),
    "lock lost": (faults.lose_lock, {"CoordLocksLost"}),
}

if os.environ.get("COORD_ALERTS") != "all":
    FAULTS = {name: FAULTS[name] for name in ("leader killed", "lock lost")}

pytestmark = pytest.mark.skipif(PROGRAM is None, reason="needs Debian's package prometheus")


class Lab:
    """A group for each fault, and who watches them all."""

    def __init__(self, groups: dict[str, Watched], prometheus: Prometheus) -> None:
        self.groups = groups
        self._prometheus = prometheus

    def scraped(self, times: int) -> bool:
        """Has each member been, so often?"""
        found = self._prometheus.query(f"count_over_time(coord_up[1h]) >= {times}")
        return len(found) == sum(len(group.targets) for group in self.groups.values())

    def pending(self, group: str = ".*") -> set[str]:
        return self._alerts(f'ALERTS{{group=~"{group}",alertstate="pending"}}')

    def fired(self, group: str = ".*") -> set[str]:
        """Also what does no more."""
        return self._alerts(f'max_over_time(ALERTS{{group=~"{group}",alertstate="firing"}}[1h])')

    def _alerts(self, selected: str) -> set[str]:
        return {series["metric"]["alertname"] for series in self._prometheus.query(selected)}


@pytest.fixture(scope="module")
def healthy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    directory, addresses = tmp_path_factory.mktemp("groups"), free_addresses()
    groups = {name: Watched(directory / name, name, addresses) for name in FAULTS}
    with ExitStack() as running:
        if "disk full" in groups:
            try:
                running.enter_context(closing(groups["disk full"].limit_disk()))
            except PermissionError:
                pytest.skip("needs to mount a small disk")
        for group in groups.values():
            running.enter_context(group)
        targets = [target for group in groups.values() for target in group.targets]
        yield Lab(groups, running.enter_context(Prometheus(directory, targets, render(faster=FASTER))))


@pytest.fixture(scope="module")
def faulty(healthy: Lab) -> Lab:
    until(lambda: healthy.scraped(1), "each is scraped")
    for name, (fault, _) in FAULTS.items():
        fault(healthy.groups[name])
    return healthy


def test_healthy_groups_are_left_alone(healthy: Lab) -> None:
    until(lambda: healthy.scraped(10), "each is scraped some times")
    until(lambda: not unexpected(healthy.pending()), "nothing of their start is left")
    assert not unexpected(healthy.fired())


@pytest.mark.parametrize("name", FAULTS)
def test_a_fault_fires_its_own_alerts_and_no_others(faulty: Lab, name: str) -> None:
    meant = FAULTS[name][1]
    until(lambda: meant <= faulty.fired(name), f"these fire: {meant}")
    until(lambda: not unexpected(faulty.pending(name)), "so does whatever else is wrong")
    assert not unexpected(faulty.fired(name) - meant)
