"""Injects a random sequence of faults into a group whose members contend for one lock.

The seed fixes the sequence of faults, but not their timing.
"""

import contextlib
import random
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import coord
from real.campaigns.faults.harness import QUICK
from real.campaigns.faults.scenarios import network_for
from real.campaigns.locks import checker
from real.campaigns.locks.checker import Wait
from real.campaigns.locks.contenders import LOCK
from real.campaigns.locks.harness import LockHarness
from real.campaigns.locks.record import read_records
from real.campaigns.locks.truth import replay
from real.campaigns.measuring import percentile

#: Seconds that a grant may take beyond the TTL and the lock-delay, to allow for an election and its overhead.
ALLOWED_SECONDS = 2.0
#: Longer timeouts, for groups with more processes than the machine has cores.
CROWDED: dict[str, Any] = {**QUICK, "heartbeat": 0.1, "election_timeout": (0.6, 1.2), "session_ttl": 3.0}

#: Injects one fault, and waits until it is over.
Act = Callable[[LockHarness, random.Random], None]


@dataclass(slots=True, frozen=True)
class Campaign:
    """The settings of a series of faults on one group."""

    name: str
    members: str
    #: The number of contending threads in each member. Other members only replicate.
    threads: dict[str, int]
    kinds: tuple[str, ...]
    faults: int
    seed: int = 1
    network: str = "plain"
    lock_delay: float | None = 0.5
    volatile: bool = False
    #: If False, contenders write without checking the fencing token.
    guarded: bool = True
    options: dict[str, Any] = field(default_factory=lambda: QUICK)
    #: The minimum time for which a holder is paused, in seconds.
    stop: float = 0.0

    @property
    def bound(self) -> float:
        """The longest acceptable wait for a free lock, in seconds."""
        ttl = coord.Options(**self.options).session_ttl
        return ttl + (ttl if self.lock_delay is None else self.lock_delay) + ALLOWED_SECONDS


# ---------------------------------------------------------------------------------------------------------------------
# The faults.


def kill_holder(harness: LockHarness, campaign: Campaign, rng: random.Random) -> None:
    """Kill the holder, and restart it after another member has the lock, which takes the TTL and the lock-delay."""
    name, token = harness.worker()
    fault = harness.begin_fault("kill holder", name, token)
    harness.kill(name)
    harness.until_outlived(fault)
    if not campaign.volatile:
        harness.again(name)
        harness.end_fault(fault)


def restart_holder(harness: LockHarness, campaign: Campaign, rng: random.Random) -> None:
    """Kill the holder and restart it immediately. The new process ends the dead process's session."""
    name, token = harness.worker()
    fault = harness.begin_fault("kill holder, restart at once", name, token)
    harness.kill(name)
    harness.again(name)
    harness.end_fault(fault)


def stop_holder(harness: LockHarness, campaign: Campaign, rng: random.Random) -> None:
    name, token = harness.worker()
    fault = harness.begin_fault("stop holder", name, token)
    harness.pause(name)
    harness.hold(campaign.stop)
    harness.until_outlived(fault)
    # Record the end before resuming, so that all of the holder's later actions have later timestamps.
    harness.end_fault(fault)
    harness.resume(name)
    harness.end_work(fault)


def cut_holder(harness: LockHarness, campaign: Campaign, rng: random.Random) -> None:
    name, token = harness.worker()
    fault = harness.begin_fault("cut holder off", name, token)
    harness.network.isolate(name)
    harness.until_outlived(fault)
    harness.network.heal()
    harness.end_fault(fault)
    harness.end_work(fault)


def kill_leader(harness: LockHarness, campaign: Campaign, rng: random.Random) -> None:
    name = harness.leads()
    fault = harness.begin_fault("kill leader", name)
    harness.kill(name)
    harness.hold(rng.choice([0.0, 0.5, 1.5]))
    harness.again(name)
    harness.end_fault(fault)


def stop_leader(harness: LockHarness, campaign: Campaign, rng: random.Random) -> None:
    """Pause the leader for a random time, which may exceed the election timeout and its session's TTL."""
    name = harness.leads()
    fault = harness.begin_fault("stop leader", name)
    harness.pause(name)
    harness.hold(rng.choice([0.3, 1.0, 3.5]))
    harness.end_fault(fault)
    harness.resume(name)


def cut_leader(harness: LockHarness, campaign: Campaign, rng: random.Random) -> None:
    name = harness.leads()
    fault = harness.begin_fault("cut leader off", name)
    harness.network.isolate(name)
    harness.hold(rng.choice([0.5, 1.5, 3.5]))
    harness.network.heal()
    harness.end_fault(fault)


def kill_waiter(harness: LockHarness, campaign: Campaign, rng: random.Random) -> None:
    name = harness.waiter()
    fault = harness.begin_fault("kill waiter", name)
    harness.kill(name)
    harness.hold(rng.choice([0.0, 0.5, 4.0]))
    harness.again(name)
    harness.end_fault(fault)


def transfer(harness: LockHarness, campaign: Campaign, rng: random.Random) -> None:
    fault = harness.begin_fault("transfer leadership", harness.leads())
    # The leader may have changed in the meantime.
    with contextlib.suppress(coord.Unavailable):
        harness[fault.member].call("transfer", to=None, timeout=5.0)
    harness.end_fault(fault)


KINDS: dict[str, Callable[[LockHarness, Campaign, random.Random], None]] = {
    "kill holder": kill_holder,
    "restart holder": restart_holder,
    "stop holder": stop_holder,
    "cut holder": cut_holder,
    "kill leader": kill_leader,
    "stop leader": stop_leader,
    "cut leader": cut_leader,
    "kill waiter": kill_waiter,
    "transfer": transfer,
}


# ---------------------------------------------------------------------------------------------------------------------
# A run.


@dataclass(slots=True)
class Row:
    """The result of one campaign."""

    campaign: Campaign
    seconds: float
    kinds: Counter[str]
    checked: dict[str, int]
    waits: list[Wait]
    told: list[float]
    #: Seconds from SIGCONT, or from the end of a partition, until a holder was notified of its loss.
    told_stopped: list[float]
    told_cut: list[float]
    entries: int
    #: The number of faults that hit a working holder and made it lose the lock.
    hit: int

    @property
    def after_faults(self) -> list[Wait]:
        """The waits for a lock whose previous holder did not release it."""
        return [wait for wait in self.waits if wait.why not in ("released", "given up")]

    @property
    def exceeded(self) -> list[Wait]:
        return [wait for wait in self.waits if wait.seconds > self.campaign.bound]

    @property
    def unexplained(self) -> list[Wait]:
        """The waits after a holder lost the lock although no fault affected it."""
        return [wait for wait in self.waits if not wait.why]

    def cells(self) -> list[str]:
        after = [wait.seconds for wait in self.after_faults]
        released = [1000 * wait.seconds for wait in self.waits if wait.why == "released"]
        return [
            self.campaign.name,
            str(sum(self.kinds.values())),
            str(self.hit),
            str(self.checked["holds"]),
            f"{self.checked['writes']} / {self.checked['refusals']}",
            str(self.checked["looks"]),
            str(self.checked["stopped"]),
            f"{percentile(self.told_stopped, 0.5):.2f} / {max(self.told_stopped, default=0.0):.2f}",
            f"{percentile(self.told_cut, 0.5):.2f} / {max(self.told_cut, default=0.0):.2f}",
            f"{percentile(after, 0.5):.2f} / {max(after, default=0.0):.2f} / {self.campaign.bound:.1f}",
            str(len(self.exceeded)),
            f"{percentile(released, 0.5):.0f} / {percentile(released, 0.99):.0f} / {max(released, default=0.0):.0f}",
            f"{self.seconds:.0f}",
        ]


HEAD = [
    *("group", "faults", "hit a working holder", "holds", "writes / refused", "validity checks", "stopped holders"),
    *("notified after SIGCONT, s: p50 / max", "notified after a partition, s: p50 / max"),
    *("free after a fault, s: p50 / max / bound", "exceeded"),
    *("free after a release, ms: p50 / p99 / max", "s"),
]


def run(campaign: Campaign, directory: Path) -> Row:
    """Run a campaign on a permitted network. Raises AssertionError at the first violation."""
    began, rng = time.monotonic(), random.Random(f"{campaign.name} {campaign.seed}")
    harness = LockHarness(
        directory,
        network_for(campaign.network),
        campaign.members,
        campaign.threads,
        lock_delay=campaign.lock_delay,
        volatile=campaign.volatile,
        guarded=campaign.guarded,
        **campaign.options,
    )
    # Use all kinds equally often, in random order.
    kinds = [campaign.kinds[number % len(campaign.kinds)] for number in range(campaign.faults)]
    rng.shuffle(kinds)
    with harness:
        harness.begin(*campaign.members)
        harness.progress(_contending(harness), 1)
        for kind in kinds:
            KINDS[kind](harness, campaign, rng)
            harness.leads()
            harness.progress(_contending(harness), 1)
        outcome = harness.collect_outcome()
    return check_outcome(campaign, directory, harness, outcome.batches, outcome.state_hash, began)


def _contending(harness: LockHarness) -> str:
    return "".join(member.name for member in harness.alive if harness.threads.get(member.name))


def check_outcome(
    campaign: Campaign, directory: Path, harness: LockHarness, batches: Any, state_hash: str, began: float
) -> Row:
    truth = replay(batches, LOCK)
    checker.check_replayed(truth, state_hash)
    records = read_records(directory.glob("*.history"))
    assert not records.failures, f"contenders failed: {records.failures}"
    file, faults = checker.read_file(harness.database), harness.faults
    checked = checker.check_all(truth, file, records, faults)
    waits = checker.find_waits(truth, records, faults)
    gone = {
        grant.token
        for grant, held in ((g, records.holds.get(g.request)) for g in truth.grants)
        if held is None or held.release != "ok"
    }
    return Row(
        campaign,
        time.monotonic() - began,
        Counter(fault.kind for fault in faults),
        checked,
        waits,
        checker.find_told(records, truth, faults),
        checker.find_lost(records, faults, "stop"),
        checker.find_lost(records, faults, "cut"),
        truth.entries,
        sum(fault.token in gone for fault in faults if fault.token),
    )


def campaigns(full: bool) -> list[Campaign]:
    """Return all campaigns if `full` is set, and otherwise only the short one."""
    if not full:
        return _QUICK
    return _FULL


_HOLDER = ("kill holder", "restart holder", "stop holder", "cut holder")
_OTHERS = ("kill leader", "stop leader", "cut leader", "kill waiter", "transfer")
_THREE: dict[str, Any] = {"members": "abc", "threads": {"a": 3, "b": 3, "c": 2}}
_FIVE: dict[str, Any] = {"members": "abcde", "threads": {"a": 2, "b": 2, "c": 2, "d": 1, "e": 1}}
#: The ninth member does not contend, so its log and its timestamps cover the whole run.
_NINE: dict[str, Any] = {"members": "abcdefghi", "threads": dict.fromkeys("abcdefgh", 1), "options": CROWDED}
_LEADER = ("kill leader", "kill leader", "kill holder", "stop holder", "restart holder", "kill waiter", "transfer")

_QUICK = [
    Campaign(
        "3 processes, 8 contenders",
        kinds=(*_HOLDER, "kill leader", "stop leader", "kill waiter"),
        faults=7,
        network="cut",
        lock_delay=0.3,
        options={**QUICK, "session_ttl": 1.2},
        **_THREE,
    ),
]
#: The checker must find a violation in this campaign.
UNGUARDED = Campaign("3 processes, unguarded", kinds=("stop holder",), faults=1, guarded=False, **_THREE)


def _series(count: int, name: str, **what: Any) -> list[Campaign]:
    """Return `count` campaigns that differ only in their seed, each short enough for a test's time limit."""
    return [Campaign(f"{name}, {seed} of {count}", seed=seed, **what) for seed in range(1, count + 1)]


_ALL_KINDS = _HOLDER + _OTHERS
_DEFAULTS: dict[str, Any] = {"network": "cut", "lock_delay": None, "options": {}, "stop": 30.0, **_THREE}
_FULL = [
    *_series(3, "3 processes, 8 contenders", kinds=_ALL_KINDS, faults=15, network="cut", **_THREE),
    *_series(4, "3 processes, 8 contenders, fenced", kinds=_HOLDER, faults=10, network="cut", lock_delay=0.0, **_THREE),
    *_series(4, "5 processes, 8 contenders", kinds=_ALL_KINDS, faults=14, network="cut", **_FIVE),
    *_series(5, "9 processes, 8 contend", kinds=_LEADER, faults=13, **_NINE),
    *_series(2, "5 volatile processes", kinds=("kill holder",), faults=2, volatile=True, **_FIVE),
    *_series(2, "3 processes, default options", kinds=("stop holder", "kill holder"), faults=2, **_DEFAULTS),
    Campaign("3 processes, default options, cut", kinds=("cut holder",), faults=1, **_DEFAULTS),
]
