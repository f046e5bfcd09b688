"""Hundreds of clients of one group, each with a session, a lock and a watch, while leaders are killed."""

import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from coord._platform.clock import clock
from real.campaigns.command import print_row
from real.campaigns.membership import checker, service
from real.campaigns.membership.harness import Action, MembershipHarness, usage
from real.campaigns.parent import ScriptProcess, call_all

HEAD = [
    *("until, s", "leader", "members: % of a core", "members: MiB", "clients: % of a core", "clients: MiB"),
    *("renewals/s at the leader (messages)", "frames in / out of the leader, per s", "worst lag of a member, ms"),
    *("watch events/s", "faults"),
]
#: Seconds for all clients of a process to connect, or to report their state.
LONG = 300.0
#: The number of keys in the feed. It is smaller than the history that is kept for late watches.
FEED_KEYS = 20
#: A session that enters jeopardy within this many seconds of a fault is attributed to that fault.
AFTER = 30.0


@dataclass(slots=True, frozen=True)
class Crowd:
    name: str
    clients: int
    processes: int
    seconds: float
    kills: int
    #: Seconds between two rows of the table.
    row_seconds: float
    #: The options of both the members and the clients.
    options: dict[str, Any] = field(default_factory=dict)
    feed_every: float = 0.5
    #: The number of incrementing clients in each process, and the seconds between their increments.
    counters: int = 5
    count_every: float = 1.0
    quick: bool = False


@dataclass(slots=True)
class Outcome:
    """The rows of the table, and the notes to print below it."""

    rows: list[list[str]]
    notes: list[str]


@dataclass(slots=True)
class _Sample:
    """The values of all counters at one time."""

    at: float
    members: dict[str, tuple[int, float, float, dict[str, Any]]]
    workers: dict[str, tuple[float, float]]
    events: int


class _Meter:
    """Produces one row of the table for each interval."""

    def __init__(self, harness: MembershipHarness) -> None:
        self._harness = harness
        self._before = self._sample()

    def _sample(self) -> _Sample:
        harness = self._harness
        members = {
            member.name: (member.pid, *usage(member.pid), member.call("measurements"))
            for member in harness.members.values()
            if member.alive
        }
        workers = {name: usage(worker.pid) for name, worker in harness.workers.items()}
        events = sum(worker.call("events") for worker in harness.workers.values())
        return _Sample(clock(), members, workers, events)

    def row(self, since: float, meanwhile: list[str]) -> list[str]:
        harness, before, now = self._harness, self._before, self._sample()
        self._before = now
        seconds = now.at - before.at
        leader = harness.leads()
        shares, memory, rates = [], [], {}
        for name, (pid, used, size, measurements) in sorted(now.members.items()):
            known = before.members.get(name)
            # The counters of a restarted process start from zero.
            same = known is not None and known[0] == pid
            shares.append(f"{name} {100 * (used - (known[1] if same and known else 0.0)) / seconds:.0f}")
            memory.append(f"{name} {size:.0f}")
            counted = known[3] if same and known else {}
            rates[name] = {key: (measurements[key] - counted.get(key, 0)) / seconds for key in _RISING}
        lag = max(measurements["lag_max"] for _, _, _, measurements in now.members.values())
        workers = [100 * (now.workers[name][0] - before.workers[name][0]) / seconds for name in sorted(now.workers)]
        rate = rates[leader]
        return [
            f"{now.at - since:.0f}",
            leader,
            ", ".join(shares),
            ", ".join(memory),
            ", ".join(f"{share:.0f}" for share in workers),
            ", ".join(f"{now.workers[name][1]:.0f}" for name in sorted(now.workers)),
            f"{rate['renewals']:.0f} ({rate['renewal_messages']:.0f})",
            f"{rate['frames_received']:.0f} / {rate['frames_sent']:.0f}",
            f"{1000 * lag:.0f}",
            f"{(now.events - before.events) / seconds:.0f}",
            "; ".join(meanwhile),
        ]


_STATES = ("VALID", "JEOPARDY", "SUSPENDED", "EXPIRED")
_RISING = ("renewals", "renewal_messages", "frames_received", "frames_sent")


def _shares(count: int, parts: int) -> Iterator[tuple[int, int]]:
    """Split `count` items into `parts`, and yield the first index and the size of each part."""
    first = 0
    for part in range(parts):
        size = count // parts + (part < count % parts)
        yield first, size
        first += size


def run(crowd: Crowd, directory: Path) -> Outcome:
    """Run the campaign. Raises AssertionError at the first violation."""
    with MembershipHarness(directory, "abc", **crowd.options) as harness:
        harness.start("a", "b", "c")
        harness.leads()
        began = time.monotonic()
        workers = [harness.worker(f"w{number}") for number in range(crowd.processes)]
        asked = [
            worker.ask("begin_crowd", first=first, count=count)
            for worker, (first, count) in zip(workers, _shares(crowd.clients, crowd.processes), strict=True)
        ]
        for answer in asked:
            answer.result(LONG)
        notes = [f"{crowd.clients} clients were there after {time.monotonic() - began:.1f} s"]
        workers[0].call("begin_feed", every=crowd.feed_every, size=FEED_KEYS)
        for worker in workers:
            worker.call("begin_counting", clients=crowd.counters, every=crowd.count_every)
        rows = _be(crowd, harness)
        return Outcome(rows, [*notes, *_check_outcome(crowd, harness, workers)])


def _be(crowd: Crowd, harness: MembershipHarness) -> list[list[str]]:
    """Run the load for the configured time while killing leaders, and return the rows of the table."""
    rows, meter, since = [], _Meter(harness), clock()
    kills = [crowd.seconds * (number + 1) / (crowd.kills + 1) for number in range(crowd.kills)]
    meanwhile: list[str] = []
    row_due = crowd.row_seconds
    while (at := clock() - since) < crowd.seconds:
        if kills and at >= kills[0]:
            kills.pop(0)
            leader = harness.leads()
            meanwhile.append(f"kill -9 of {leader}, the leader, and its restart")
            with harness.action(meanwhile[-1], disturbs=True):
                harness.kill(leader)
                harness.leads()
                harness.hold(1.0)
                harness.start(leader)
        elif at >= row_due:
            row_due += crowd.row_seconds
            rows.append(meter.row(since, meanwhile))
            print_row(HEAD, rows[-1])
            meanwhile = []
        harness.hold(0.1)
    rows.append(meter.row(since, meanwhile))
    return rows


def _check_outcome(crowd: Crowd, harness: MembershipHarness, workers: list[ScriptProcess]) -> list[str]:
    """Stop the writers, wait until all watches have caught up, and check the clients' reports."""
    call_workers = partial(call_all, workers, wait=LONG)
    call_workers("end_crowd", timeout=60.0)
    fed = workers[0].call("fed")
    last = fed["last"]
    harness.until(lambda: min(call_workers("newest")) >= last, f"all watches at {last}")
    reports = [report for reports in call_workers("reports") for report in reports]
    hashes = harness.hashes()
    holders: dict[str, Any] = harness[harness.others(harness.leads())[0]].call(
        "holders", prefix="crowd/", count=crowd.clients
    )
    outcomes = fed["outcomes"]
    seen = checker.check_guests(reports, holders, repeats=outcomes.get("unknown", 0))
    service.check_kept(reports, holders, last)
    assert seen["guests"] == crowd.clients, f"only {seen['guests']} of {crowd.clients} clients reported"
    counted = checker.check_counter(workers[0].call("counter"), [report["added"] for report in reports])
    gap = service.longest_gap(fed["times"], harness.actions)
    jeopardy = [at for report in reports for state, at in report["changes"] if state == "JEOPARDY"]
    homes: dict[str, int] = {}
    for report in reports:
        homes[report["home"]] = homes.get(report["home"], 0) + 1
    call_workers("close", timeout=5.0)
    return [
        f"{last} values written, outcomes {outcomes}, {seen['events']} events told, none left out",
        f"counter {counted}",
        "changes of sessions' states: " + ", ".join(f"{state} {seen[state]}" for state in _STATES),
        f"clients by their homes at the end: {dict(sorted(homes.items()))}",
        f"longest gap between writes of the feed: {gap}",
        *_after(jeopardy, harness.actions),
        f"state {next(iter(hashes.values()))} on {', '.join(sorted(hashes))}",
    ]


def _after(jeopardy: list[float], actions: list[Action]) -> list[str]:
    """How many sessions were in jeopardy after each action, and how soon."""
    told = []
    for action in actions:
        late = [at - action.began for at in jeopardy if action.began <= at <= action.began + AFTER]
        if late:
            told.append(f"{action.what}: {len(late)} in jeopardy, {min(late):.1f} to {max(late):.1f} s after it")
    return told


CROWDS = [
    Crowd("clients: 40 for 4 s", 40, 2, 4.0, 1, 4.0, quick=True),
    Crowd("clients: 200 for 60 s", 200, 4, 60.0, 1, 20.0),
    Crowd("clients: 500 for 5 minutes", 500, 10, 300.0, 2, 60.0, feed_every=1.0, counters=2),
]
