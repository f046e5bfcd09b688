"""Registers and runs fault scenarios, and formats their results as a table.

A scenario is a function that injects a fault into a group under load, and asserts what must keep working. Afterwards
the network is healed, every eligible member must serve again, and the whole history is checked.
"""

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from coord._platform.clock import clock
from real.campaigns.faults import checker, second_opinion
from real.campaigns.faults.checker import Alone
from real.campaigns.faults.harness import QUICK, Harness, Measured, measure
from real.campaigns.faults.record import CONFLICT, OK, REFUSED, UNKNOWN, Recorded
from support.namespaces import namespaces_allowed, why_no_namespaces

#: Checks that may cover no items: a run need not have conflicts, or a watch that no snapshot interrupted.
MAY_BE_FEW = {"watched too", "conflicts"}
#: Seconds of undisturbed load before the fault, and after recovery.
CALM_SECONDS = 0.4


@dataclass(slots=True, frozen=True)
class Scenario:
    """One fault."""

    name: str
    act: Callable[[Harness], None]
    members: str = "abc"
    #: "plain", "proxies", "namespaces", or "cut" for any network that can be partitioned.
    network: str = "plain"
    options: dict[str, Any] = field(default_factory=dict)
    #: Overrides for the clients' settings.
    clients: dict[str, Any] = field(default_factory=dict)
    #: Whether `--quick` and pytest include it.
    quick: bool = False
    #: Returns the reason why this machine cannot inject the fault, or "" if it can.
    skip_if: Callable[[], str] | None = None


@dataclass(slots=True)
class Row:
    """The result of one scenario."""

    scenario: Scenario
    network: str
    seconds: float
    measured: Measured
    checked: dict[str, int]
    notes: list[str]

    def cells(self) -> list[str]:
        measured, outcomes = self.measured, self.measured.outcomes
        failed = outcomes.get(REFUSED, 0) + outcomes.get(CONFLICT, 0)
        return [
            self.scenario.name,
            self.network,
            str(measured.leader_changes),
            str(measured.terms),
            f"{1000 * measured.gap_during:.0f}",
            f"{1000 * measured.gap_after:.0f}",
            f"{outcomes.get(OK, 0)} / {outcomes.get(UNKNOWN, 0)} / {failed}",
            str(sum(self.checked.values())),
            f"{self.seconds:.1f}",
            "; ".join(self.notes),
        ]


HEAD = [
    *("fault", "network", "leader changes", "terms", "gap during, ms", "gap after, ms", "ok / unknown / failed"),
    *("checks", "s", "notes"),
]

_SCENARIOS: dict[str, Scenario] = {}


def scenario(
    name: str,
    *,
    members: str = "abc",
    network: str = "plain",
    options: dict[str, Any] = QUICK,
    quick: bool = False,
    skip_if: Callable[[], str] | None = None,
    **clients: Any,
) -> Callable[[Callable[[Harness], None]], Callable[[Harness], None]]:
    """Register the function as a scenario."""

    def register(act: Callable[[Harness], None]) -> Callable[[Harness], None]:
        assert name not in _SCENARIOS, f"two scenarios are called {name!r}"
        _SCENARIOS[name] = Scenario(name, act, members, network, options, clients, quick, skip_if)
        return act

    return register


def scenarios(quick: bool = False) -> list[Scenario]:
    """Return all scenarios, or only the quick ones."""
    # Importing the modules registers their scenarios.
    from real.campaigns.faults import disk_faults, identity_faults, network_faults, process_faults, series

    assert disk_faults and identity_faults and network_faults and process_faults and series
    return [one for one in _SCENARIOS.values() if one.quick or not quick]


_allowed: list[bool] = []


def network_for(wanted: str) -> str:
    """Return the kind of network to use for `wanted`, or "" if this machine does not permit it."""
    if not _allowed:
        _allowed.append(namespaces_allowed())
    if wanted == "cut":
        return "namespaces" if _allowed[0] else "proxies"
    if wanted == "namespaces" and not _allowed[0]:
        return ""
    return wanted


def reason_to_skip(one: Scenario) -> str:
    """Return why the scenario cannot run on this machine, or "" if it can. `support.skips` explains the prefix."""
    if not network_for(one.network):
        return why_no_namespaces()
    return one.skip_if() if one.skip_if else ""


def run(one: Scenario, directory: Path) -> Row:
    """Run a scenario on a permitted network. Raises AssertionError at the first violation."""
    began = time.monotonic()
    network = network_for(one.network)
    assert network, "not permitted here"
    with Harness(directory, network, one.members, **one.options) as harness:
        harness.clients.update(one.clients)
        harness.begin(*one.members)
        harness.progress(one.members)
        harness.hold(CALM_SECONDS)
        harness.fault_began = clock()
        one.act(harness)
        harness.network.heal()
        serving = "".join(member.name for member in harness.alive)
        harness.progress(serving)
        harness.hold(CALM_SECONDS)
        recorded, everything = harness.finish()
    checked = check(recorded, everything, harness.alone)
    measured = measure(recorded, harness.fault_began, harness.fault_ended or clock())
    return Row(one, network, time.monotonic() - began, measured, checked, harness.notes)


def check(recorded: Recorded, everything: list[dict[str, list[Any]]], alone: Iterable[Alone] = ()) -> dict[str, int]:
    """Run all checkers, and return the number of items that each covered."""
    checked = checker.check_all(recorded)
    checked.update(second_opinion.check_shared(recorded))
    checked["default reads"] = checker.count_default_reads(recorded)
    checked["end"] = checker.check_end(recorded, everything)
    if alone:
        checked["alone"] = checker.check_alone(recorded, alone)
    checker.check_gaps(recorded)
    # A check must not pass merely because it had nothing to check.
    assert all(checked[name] for name in checked.keys() - MAY_BE_FEW), f"a check covered no items: {checked}"
    return checked
