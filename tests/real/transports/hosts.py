"""Three hosts with a secret and default options, and a fourth for clients, on links that can be slowed down."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

from real.transports.delay_line import DEVICE
from support.namespaces import Namespaces
from support.waiting import until

MEMBERS = "abc"
CLIENT_HOST = "d"


class Worker(subprocess.Popen):
    def send(self, expression: str) -> None:
        print(expression, file=self.stdin, flush=True)

    def result(self):
        return json.loads(self.stdout.readline())

    def evaluate(self, expression: str):
        self.send(expression)
        return self.result()


class Hosts(Namespaces):
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._secret = os.urandom(32).hex()
        self._processes: list[Worker] = []
        #: The interpreter of each host, which determines its release.
        self.pythons = dict.fromkeys(MEMBERS + CLIENT_HOST, sys.executable)
        super().__init__(MEMBERS + CLIENT_HOST)
        for name in self.names:
            self._batch(name, [f"route change default via {self._host(name, 1)} congctl cubic"])

    def start(self, name: str) -> Worker:
        environment = {**os.environ, "COORD_SECRET": self._secret}
        command = [self.pythons[name], Path(__file__).with_name("worker.py")]
        if name == CLIENT_HOST:
            environment["COORD_ENDPOINTS"] = ",".join(self.addresses[member] for member in MEMBERS)
        else:
            environment["COORD_NAME"] = name
            environment["COORD_DATA_DIR"] = str(self._directory / name)
            environment["COORD_BIND"] = self.addresses[name]
            environment["COORD_PEERS"] = ",".join(f"{member}={self.addresses[member]}" for member in MEMBERS)
        return self._spawn(name, command, environment)

    def start_group(self) -> list[Worker]:
        """Start one worker for each member, and make "a" the Raft leader."""
        workers = [self.start(name) for name in MEMBERS]
        for worker in workers:
            worker.send("here.start()")
        for worker in workers:
            worker.result()
            until(lambda worker=worker: worker.evaluate("[here.config.put('started', True)]"), "the group works")
        transfer = "here.status().leader == 'a' or not [here.cluster.transfer_leadership('a')]"
        until(lambda: workers[0].evaluate(transfer), "a is the Raft leader", interval=0.5)
        return workers

    def limit(self, names: str, megabits: float, queue_ms: int = 100) -> None:
        rule = f"root tbf rate {megabits}mbit burst 32k latency {queue_ms}ms"
        for name in names:
            self._run("router", f"tc qdisc replace dev to-{name} {rule}".split())
            self._run(name, f"tc qdisc replace dev wire {rule}".split())

    def delay(self, round_trip: float, loss: float = 0.0) -> None:
        """Add a delay and packet loss between all hosts. Call this at most once."""
        command = [sys.executable, Path(__file__).with_name("delay_line.py"), str(round_trip / 2), str(loss)]
        assert self._spawn("router", command, None).stdout.readline() == "up\n"
        self._run("router", ["sh", "-c", "echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter"])
        lines = [f"link set dev {DEVICE} up txqueuelen 10000", f"route add default dev {DEVICE} table 7"]
        self._batch("router", lines + [f"rule add pref 500 iif to-{name} table 7" for name in self.names])

    def traffic(self, name: str) -> tuple[int, int]:
        """Return the bytes that the host has sent and received."""
        counters = json.loads(self._run(name, ["ip", "-s", "-j", "link", "show", "wire"]))[0]["stats64"]
        return counters["tx"]["bytes"], counters["rx"]["bytes"]

    def close(self) -> None:
        for process in self._processes:
            with process:
                process.kill()
        super().close()

    def _spawn(self, name: str, command: list, environment: dict[str, str] | None) -> Worker:
        with (self._directory / f"{name}.log").open("a") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            self._processes.append(Worker([*self.prefix(name), *command], env=environment, text=True, **pipes))
        return self._processes[-1]
