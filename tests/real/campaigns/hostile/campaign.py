"""Attacks a group of three while legitimate clients write, and measures the effect."""

import contextlib
import json
import math
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from coord._consensus.security.keys import generate
from real.campaigns.measuring import percentile
from real.campaigns.parent import ScriptProcess
from support.member_processes import Group, MemberProcess
from support.waiting import MAX_WAIT

PROCESS = Path(__file__).with_name("process.py")
ATTACKS = Path(__file__).with_name("attacks.py")
#: The number of threads in a legitimate client, and the seconds between each thread's writes.
THREADS, EVERY = 4, 0.1
#: This reason is counted when a connection closes, which may be after the attack has ended.
AT_THE_END = "T ended"
#: The limits for a member's memory growth, and for the ratio of p99 write latency with and without an attack.
GROWTH_MAX = 64 << 20
RATIO_MAX = 3.0

HEAD = [
    "attack on the leader",
    "sent",
    "leader changes",
    "memory growth, MiB",
    "p99, ms (baseline)",
    "ratio",
    "rejections",
]


@dataclass(slots=True)
class Outcome:
    """The traffic that an attack sent, and its effects."""

    attack: str
    sent: Counter[str]
    leader_changes: int
    #: The largest growth of any member's memory, in bytes.
    growth: int
    #: The 99th percentile of write latency, in milliseconds.
    p99: float
    p99_in_peace: float
    #: The members' rejections, by reason.
    refused: Counter[str]
    errors: list[str] = field(default_factory=list)

    @property
    def ratio(self) -> float:
        return self.p99 / self.p99_in_peace

    @property
    def well(self) -> bool:
        return not (self.leader_changes or self.errors or self.growth >= GROWTH_MAX or self.ratio > RATIO_MAX)

    def cells(self) -> list[str]:
        return [
            self.attack,
            ", ".join(f"{count:,} {what}" for what, count in self.sent.items()),
            str(self.leader_changes),
            f"{self.growth / (1 << 20):.0f}",
            f"{self.p99:.1f} ({self.p99_in_peace:.1f})",
            f"{self.ratio:.1f}",
            ", ".join(f"{reason} {count:,}" for reason, count in self.refused.most_common()),
        ]


class AttackedGroup(Group):
    """Members a, b and c with CURVE keys, each with a client that writes. Use it in a `with` statement."""

    def __init__(self, directory: Path, **options: Any) -> None:
        super().__init__(directory, forked=True, **options)
        self._directory = directory
        self._public = {name: generate(str(directory / f"{name}.key")) for name in (*self.members, "honest", "evil")}
        lines = [f"member {name} {self._public[name]}" for name in self.members]
        lines += [f"client {name}* {self._public[name]}" for name in ("honest", "evil")]
        (directory / "allowed").write_text("\n".join(lines) + "\n", encoding="ascii")
        for name, member in self.members.items():
            member.script = PROCESS
            member.settings["keys"] = self._keys(name)
        self.clients: list[MemberProcess] = []

    def _keys(self, name: str) -> list[str]:
        return [str(self._directory / f"{name}.key"), str(self._directory / "allowed")]

    def __enter__(self) -> AttackedGroup:
        try:
            super().__enter__()
            self.leader()
            for name, address in self.peers.items():
                keys = self._keys("honest")
                client = ScriptProcess(PROCESS, f"honest-{name}", self._directory, address=address, keys=keys)
                self.clients.append(client)
                client.start()
                client.call("begin", threads=THREADS, every=EVERY)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        for client in self.clients:
            client.close()
        super().__exit__(*error)

    def attacked(
        self, attacks: Iterable[str], seconds: float, peace_seconds: float, reasons: Iterable[str] = ()
    ) -> Outcome:
        """Measure a baseline for `peace_seconds`, then run these attacks on the leader simultaneously.

        If `reasons` are given, the attacks end as soon as a rejection has been counted for each reason.
        """
        leader = self.leader()
        self._writes()
        time.sleep(peace_seconds)
        peace, errors = self._writes()
        assert not errors, f"writes failed before the attack: {errors}"
        for member in self.alive:
            member.call("begin")
        before = {member.name: member.call("measurements") for member in self.alive}

        def refused() -> Counter[str]:
            found: Counter[str] = Counter()
            for member in self.alive:
                found.update(member.call("measurements")["refused"])
                found.subtract(before[member.name]["refused"])
            return +found

        wanted = set(reasons)
        sent = self._attack(attacks, leader, seconds, (lambda: wanted <= {*refused(), AT_THE_END}) if wanted else None)
        deadline = time.monotonic() + MAX_WAIT
        while not wanted <= refused().keys() and time.monotonic() < deadline:
            time.sleep(0.05)
        took, errors = self._writes()
        after = {member.name: member.call("measurements") for member in self.alive}
        return Outcome(
            ", ".join(attacks),
            sent,
            max(after[name]["term"] - before[name]["term"] for name in after),
            max(after[name]["peak"] - before[name]["now"] for name in after),
            _p99(took),
            _p99(peace),
            refused(),
            errors,
        )

    def _attack(
        self, attacks: Iterable[str], leader: MemberProcess, seconds: float, enough: Callable[[], bool] | None
    ) -> Counter[str]:
        """Run the attacks for `seconds` or until `enough()` is true, and return counts of what they sent."""
        settings = {
            "address": self.peers[leader.name],
            "public": self._public[leader.name],
            "keys": self._keys("evil"),
            "seconds": seconds,
        }
        sent: Counter[str] = Counter()
        with contextlib.ExitStack() as running:
            # Lower the attackers' priority, because real attackers would not share the members' CPUs. Attacks that run
            # until they are rejected need enough CPU time to get that far.
            command = ["nice", "-n", "5" if enough else "15", sys.executable, str(ATTACKS)]
            environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
            processes = []
            for attack in attacks:
                process = subprocess.Popen(
                    [*command, json.dumps({**settings, "attack": attack})],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    env=environment,
                )
                processes.append(running.enter_context(process))
                running.callback(process.kill)
            for process in processes:
                assert process.stdout is not None
                assert process.stdout.readline() == b"begun\n"
            end = time.monotonic() + seconds
            while time.monotonic() < end and not (enough and enough()):
                time.sleep(0.05)
            for process in processes:
                sent.update(json.loads(_end(process)))
        return sent

    def _writes(self) -> tuple[list[float], list[str]]:
        """Return the writes' durations in seconds and their errors, since the previous call."""
        found = [client.call("taken") for client in self.clients]
        return [took for each in found for took in each["took"]], [error for each in found for error in each["errors"]]


def _end(process: subprocess.Popen[bytes]) -> bytes:
    """Stop an attack by closing its input, and return its output."""
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.close()
    deadline = time.monotonic() + MAX_WAIT
    while process.poll() is None:
        assert time.monotonic() < deadline, "an attack does not end"
        # The half-open attack pauses its own process.
        process.send_signal(signal.SIGCONT)
        time.sleep(0.05)
    return process.stdout.read()


def _p99(took: list[float]) -> float:
    return 1000 * percentile(took, 0.99, default=math.nan)
