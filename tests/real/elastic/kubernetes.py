"""Roll out the application of the Kubernetes guide under load, with gunicorn, dnsmasq and no injected resolver.

Each pod has its own network, mount, UTS and PID namespaces, and gunicorn is its process 1. The pods' network, dnsmasq
and the load generator live in one more set of namespaces, which has no route to the outside. Needs root.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import random
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path

import yaml

from coord.system.clock import clock
from elastic import pod_history
from elastic.fleet import Fleet, Pod, python_environment, request
from elastic.pod_history import Hold, Write
from support.checkout import ROOT

EXAMPLE = ROOT / "examples" / "kubernetes"
HEADLESS, WEB, DEPLOYMENT, BUDGET = yaml.safe_load_all((EXAMPLE / "orders.yaml").read_text())
POD = DEPLOYMENT["spec"]["template"]["spec"]
(CONTAINER,) = POD["containers"]
DNSMASQ = shutil.which("dnsmasq", path=f"{os.environ['PATH']}:/usr/sbin")
#: The period of the application's schedule, in seconds.
REPORT_SECONDS = 5
_RECORD = "record.json"
_NAME_SERVER = "10.244.0.1"
_DOMAIN = "default.svc.cluster.local"
#: Everything that the command starts ends with it.
_UNSHARE = ["unshare", "--net", "--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"]


def supported() -> bool:
    if not (DNSMASQ and os.geteuid() == 0 and all(map(shutil.which, ("ip", "unshare", "mount", "setpriv")))):
        return False
    trial = "ip link add pods type bridge && ip link add one type veth peer name two"
    return subprocess.run([*_UNSHARE, "sh", "-c", trial], capture_output=True, check=False).returncode == 0


def run_isolated(directory: Path, roll_outs: int) -> dict[str, object]:
    """Deploy and roll out in new namespaces, then run the checkers. Returns the measurements."""
    program = f"import pathlib, elastic.kubernetes as k; k.run(pathlib.Path({str(directory)!r}), {roll_outs})"
    command = ["setpriv", "--pdeathsig", "KILL", *_UNSHARE, sys.executable, "-c", program]
    code = subprocess.run(command, env=python_environment(directory), check=False).returncode
    assert code == 0, f"the roll-outs did not finish. The logs are in {directory}."
    # The checkers run in this process, so that pytest can tell a violation from a timeout.
    record = json.loads((directory / _RECORD).read_text())
    writes = [Write(*row) for row in record["writes"]]
    results = {
        **record["measured"],
        "writes": pod_history.check_writes(writes, record["stored"]),
        "holds": pod_history.check_holds([Hold(*row) for row in record["holds"]]),
        "scheduled runs": pod_history.check_no_repeated_run(record["reports"]),
    }
    missed = pod_history.missed_due_times(record["reports"], REPORT_SECONDS, since=record["first due"])
    assert not missed, f"these due times did not run: {missed}"
    tracebacks = [path.name for path in directory.glob("*.log") if "Traceback" in path.read_text()]
    assert not tracebacks, f"these logs contain a traceback: {tracebacks}"
    return results


class Cluster(Fleet):
    """Runs the container of the manifest. It configures the current network namespace: see `run_isolated`."""

    def __init__(self, directory: Path) -> None:
        assert os.getpid() == 1, "a Cluster needs namespaces of its own: use run_isolated"
        super().__init__(directory, HEADLESS["spec"]["ports"][0]["port"], CONTAINER["livenessProbe"]["httpGet"]["port"])
        self.readiness_port = CONTAINER["readinessProbe"]["httpGet"]["port"]
        self._ready: set[Pod] = set()
        _ip("link set lo up", "link add pods type bridge", f"addr add {_NAME_SERVER}/16 dev pods", "link set pods up")
        search = f"{_DOMAIN} svc.cluster.local cluster.local"
        (directory / "resolv.conf").write_text(f"nameserver {_NAME_SERVER}\nsearch {search}\noptions ndots:5\n")
        self._records = directory / "records"
        self._records.touch()
        flags = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/", "--log-queries"]
        flags += ["--log-facility=-", "--bind-interfaces", f"--listen-address={_NAME_SERVER}"]
        self._dnsmasq = self.spawn("dnsmasq", [DNSMASQ, *flags, f"--addn-hosts={self._records}"], {})
        self.wait(lambda: f"read {self._records}" in self._dns_log(), "dnsmasq to start")

    def start(self) -> Pod:
        number = len(self.pods)
        name, ip = f"orders-{number}", f"10.244.{1 + number // 250}.{1 + number % 250}"
        hosts = self.directory / f"{name}.hosts"
        hosts.write_text(f"127.0.0.1 localhost\n{ip} {name}\n")
        script = [
            "read wired",
            f"ip link set lo up; ip addr add {ip}/16 dev eth0; ip link set eth0 up",
            f"ip route add default via {_NAME_SERVER}",
            f"echo {name} > /proc/sys/kernel/hostname",
            shlex.join(["mount", "--bind", str(self.directory / "resolv.conf"), "/etc/resolv.conf"]),
            shlex.join(["mount", "--bind", str(hosts), "/etc/hosts"]),
            f"exec {shlex.join([sys.executable, '-m', *CONTAINER['command']])}",
        ]
        # The pod's directory stands in for its volume and its home. Log times are parsed as UTC.
        root = self.directory / name
        root.mkdir()
        variables = {"HOME": str(root), "TZ": "UTC"}
        for each in CONTAINER["env"]:
            variables[each["name"]] = f"{root}{each['value']}" if "value" in each else self.secret
        process = self.spawn(
            name, [*_UNSHARE, "sh", "-ec", "\n".join(script)], variables, cwd=EXAMPLE, stdin=subprocess.PIPE
        )
        main_pid = self.wait(lambda: _child_of(process.pid), f"the namespaces of {name}")
        _ip(f"link add pod{number} type veth peer name eth0 netns {main_pid}", f"link set pod{number} master pods up")
        self.pods.append(Pod(name, ip, process, main_pid))
        self._publish()
        with process.stdin as wired:
            wired.write(b"\n")
        return self.pods[-1]

    def unlist(self, pod: Pod) -> None:
        self._publish()

    def wait_ready(self, pods: Iterable[Pod]) -> None:
        for pod in pods:
            super().wait_ready([pod])
            self._ready.add(pod)

    def call(self, method: str, path: str) -> bool:
        """Send a request to a ready pod, as the web Service does. Returns whether it succeeded."""
        pod = random.choice([pod for pod in self.running if pod in self._ready])
        status, text = request(pod.ip, WEB["spec"]["ports"][0]["targetPort"], path, method, "on", timeout=15)
        if status != 200:
            with open(self.directory / "failed-requests.log", "a") as log:
                print(datetime.now(), pod.name, method, path, status, text.strip(), file=log)
        return status == 200

    def holds(self) -> list[Hold]:
        """Return the holds of the export lock, from the application's logs."""
        holds: dict[tuple[str, str], Hold] = {}
        for pod in self.pods:
            for at, pid, token in re.findall(
                r"^(\S+ \S+) (\d+) INFO orders export (\d+) ", self.log(pod), re.MULTILINE
            ):
                logged, holder = datetime.strptime(f"{at}Z", "%Y-%m-%d %H:%M:%S,%f%z").timestamp(), f"{pod.name}.{pid}"
                holds[holder, token] = holds.get((holder, token), Hold(int(token), holder, logged, logged))._replace(
                    last=logged
                )
        return list(holds.values())

    def reports(self) -> list[int]:
        """Return the due time of each run of the schedule, from the application's logs."""
        found = [due for pod in self.pods for due in re.findall(r"INFO orders report for (\S+)\n", self.log(pod))]
        return [int(datetime.fromisoformat(due).timestamp()) for due in found]

    def wait_report(self) -> None:
        before = len(self.reports())
        self.wait(lambda: len(self.reports()) > before, "a run of the schedule")

    def _publish(self) -> None:
        name, draft = f"{HEADLESS['metadata']['name']}.{_DOMAIN}", self.directory / "records.new"
        draft.write_text("".join(f"{pod.ip} {name}\n" for pod in self.pods if pod.exited_at is None))
        draft.replace(self._records)
        self._dnsmasq.send_signal(signal.SIGHUP)

    def _dns_log(self) -> str:
        return (self.directory / "dnsmasq.log").read_text()


class Load:
    """Two writers, and two clients that compete for the export lock."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._stopping = threading.Event()
        self.writes: list[Write] = []
        self.failed_writes: list[str] = []

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        tasks: list[Callable[[], None]] = [lambda: self._write("a"), lambda: self._write("b"), *[self._export] * 2]
        with ThreadPoolExecutor(len(tasks)) as threads:
            futures = [threads.submit(task) for task in tasks]
            try:
                yield
            finally:
                self._stopping.set()
        for future in futures:
            future.result()

    def _write(self, writer: str) -> None:
        for number in itertools.count():
            key, started = f"settings/{writer}{number}", clock()
            while not self._cluster.call("PUT", f"/{key}"):
                self.failed_writes.append(key)
                if self._stopping.wait(0.05):
                    return
            self.writes.append(Write(key, writer, started, clock()))
            if self._stopping.wait(0.05):
                return

    def _export(self) -> None:
        while not self._stopping.wait(0.05):
            self._cluster.call("POST", "/export")


def run(directory: Path, roll_outs: int) -> None:
    """Deploy, roll out under load, and save the history. Runs as process 1 of the cluster's namespaces."""
    with Cluster(directory) as cluster:
        deployed = clock()
        cluster.scale(DEPLOYMENT["spec"]["replicas"])
        ready = clock()
        # The schedule skips the due times that pass before a new group grants its first lock.
        cluster.wait(lambda: cluster.call("POST", "/export"), "the first lock")
        locked = clock()
        first_due, load, started = time.time(), Load(cluster), clock()
        with load.running():
            for _ in range(roll_outs):
                cluster.roll_out()
            rolled_out = clock()
            slowest_exit = cluster.slowest_exit()
            cluster.wait_members(voters=3, members=3)
            holds = len(cluster.holds())
            cluster.wait(lambda: len(cluster.holds()) > holds, "a lock after the roll-outs")
        cluster.wait_report()
        measured = {
            "all ready (s)": round(ready - deployed, 2),
            "first lock (s)": round(locked - deployed, 2),
            "mean roll-out (s)": round((rolled_out - started) / roll_outs, 2),
            "slowest exit (s)": slowest_exit,
            "retried writes": len(load.failed_writes),
            "longest write gap (s)": pod_history.longest_gap(load.writes, started),
            "slowest write (s)": pod_history.slowest_write(load.writes, started),
        }
        record = {"measured": measured, "writes": load.writes, "stored": cluster.stored_keys("settings/")}
        record |= {"holds": cluster.holds(), "reports": cluster.reports(), "first due": first_due}
        cluster.scale(0)
        (directory / _RECORD).write_text(json.dumps(record))


def _ip(*commands: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def _child_of(parent: int) -> int:
    """Return the id of a child process, or 0."""
    for path in Path("/proc").glob("[0-9]*/status"):
        with contextlib.suppress(OSError):
            if f"\nPPid:\t{parent}\n" in path.read_text():
                return int(path.parent.name)
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests kubernetes", description=__doc__)
    parser.add_argument("--roll-outs", type=int, default=10, help="default: 10")
    parser.add_argument("--keep", action="store_true", help="keep the logs of a clean run too")
    options = parser.parse_args()
    if options.roll_outs < 1:
        parser.error("--roll-outs must be at least 1")
    if not supported():
        parser.error("cannot create the pods. Run as root, with dnsmasq-base, iproute2 and util-linux installed.")
    directory = Path(tempfile.mkdtemp(prefix="coord-kubernetes-"))
    print(f"{options.roll_outs} roll-outs, in {directory}", flush=True)
    try:
        print(", ".join(f"{what}: {value}" for what, value in run_isolated(directory, options.roll_outs).items()))
    except AssertionError:
        traceback.print_exc()
        print(f"FAILED. The logs are in {directory}.")
        return 1
    if not options.keep:
        shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
