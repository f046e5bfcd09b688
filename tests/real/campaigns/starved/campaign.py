"""Three member processes. The leader's application alternates between CPU-bound and idle phases."""

import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import NamedTuple

import coord
from coord._platform.clock import clock
from support.member_processes import Group

#: Seconds between the client's writes, if the last one is acknowledged by then.
_EVERY = 0.02


class Load(NamedTuple):
    """The load of the leader's application. See `real.campaigns.starved.host.Host.begin_load`."""

    threads: int
    call: float
    pause: float


LOADS = {
    "4 threads compute, and C keeps the interpreter for 500 ms every second": Load(4, 0.5, 0.5),
    "16 threads compute": Load(16, 0.0, 0.0),
    "C keeps the interpreter for 300 ms, again and again": Load(0, 0.3, 0.0),
}
MODES = ("process", "thread")
HEAD = ["member's mode", "application's load", "minutes", "p50", "p99", "leader changes"]


@dataclass(slots=True)
class Outcome:
    """The write latencies of one mode and load, in seconds, for each idle phase and each busy phase."""

    mode: str
    load: str
    seconds: float
    idle: list[list[float]]
    busy: list[list[float]]
    leader_changes: int

    @property
    def slower(self) -> float:
        """The median ratio of the p99 latency in a busy phase to that in an idle phase."""
        return median(part(busy, 0.99) / part(idle, 0.99) for idle, busy in zip(self.idle, self.busy, strict=True))

    def cells(self) -> list[str]:
        def latencies(share: float) -> str:
            idle, busy = (1000 * median(part(turn, share) for turn in turns) for turns in (self.idle, self.busy))
            return f"{idle:.1f} → {busy:.1f} ms"

        slow = f"{latencies(0.99)}, {self.slower:.1f}x"
        minutes = f"{self.seconds / 60:.1f}"
        return [self.mode, self.load, minutes, latencies(0.5), slow, str(self.leader_changes)]


def run(directory: Path, mode: str, load: str, seconds: float, turns: int = 5) -> Outcome:
    """Run the load for a total of `seconds`, divided into `turns` busy phases."""
    group = Group(directory)
    for member in group.members.values():
        member.settings["mode"] = mode
        member.script = Path(__file__).with_name("host.py")
    outcome = Outcome(mode, load, seconds, [], [], 0)
    with group, coord.connect(list(group.peers.values()), name="writer") as client:
        leader = group.leader()
        term = leader.call("status")["term"]
        write(client, 1.0)  # warm-up
        for _ in range(turns):
            outcome.idle.append(write(client, max(1.0, seconds / turns / 4)))
            leader.call("begin_load", **LOADS[load]._asdict())
            outcome.busy.append(write(client, seconds / turns))
            leader.call("end_load")
        outcome.leader_changes = client.status().term - term
    return outcome


def write(client: coord.Client, seconds: float) -> list[float]:
    """Write for `seconds`, and return the duration of each write."""
    took = []
    until = clock() + seconds
    while (began := clock()) < until:
        client.config.put("k", began, timeout=60.0)
        took.append(clock() - began)
        time.sleep(max(0.0, _EVERY - took[-1]))
    return took


def part(times: list[float], share: float) -> float:
    """Return the percentile `share` of `times`."""
    return sorted(times)[int(share * (len(times) - 1))]
