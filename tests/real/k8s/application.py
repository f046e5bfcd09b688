"""The example application on a cluster: its pods, its group, and what its logs record."""

import json
import random
import re
import subprocess
from datetime import datetime
from typing import Any, NamedTuple

from real.elastic.fleet import request
from real.elastic.pod_history import Hold, Write
from real.k8s.cluster import Cluster, has_condition, wait

WEB_PORT, _METRICS_PORT = 8000, 9464
#: The port serves the report only on loopback.
_READ_REPORT = (
    "from urllib.request import urlopen;"
    f"print(urlopen('http://127.0.0.1:{_METRICS_PORT}/report.json', timeout=1).read().decode())"
)


class Pod(NamedTuple):
    name: str
    node: str
    ip: str
    ready: bool
    terminating: bool
    restarts: int


class Application:
    """The workload `orders` in one namespace. `kind` is "deployment" or "statefulset"."""

    def __init__(self, cluster: Cluster, namespace: str, kind: str) -> None:
        self.cluster, self.namespace, self.kind = cluster, namespace, kind
        #: Every write that its group has acknowledged.
        self.writes: list[Write] = []

    def kubectl(self, arguments: str, *more: str, stdin: str | None = None) -> str:
        return self.cluster.kubectl(f"--namespace {self.namespace} {arguments}", *more, stdin=stdin)

    def pods(self) -> list[Pod]:
        found = wait(lambda: self.cluster.get(f"/api/v1/namespaces/{self.namespace}/pods?labelSelector=app"), "the API")
        return [
            Pod(
                each["metadata"]["name"],
                each["spec"].get("nodeName", ""),
                each["status"].get("podIP", ""),
                has_condition(each, "Ready"),
                "deletionTimestamp" in each["metadata"],
                sum(container["restartCount"] for container in each["status"].get("containerStatuses", ())),
            )
            for each in found["items"]
        ]

    def serving(self) -> list[Pod]:
        """Return the pods to which a Service sends requests."""
        return [pod for pod in self.pods() if pod.ready and not pod.terminating]

    def report(self, pod: Pod) -> dict[str, Any]:
        """Return the pod's status report, or an empty dict unless it is a member that has a quorum."""
        try:
            report = json.loads(self.kubectl(f"exec --request-timeout=5s {pod.name} -- python -c", _READ_REPORT))
        except AssertionError, subprocess.TimeoutExpired:  # the pod is starting, or has ended
            return {}
        return report if report.get("quorum_ok") and report["members"] and not report["problem"] else {}

    def voters(self, pod: Pod) -> list[str]:
        """Return the addresses of the voters, as far as `pod` knows them."""
        return [member["address"] for member in self.report(pod).get("members", ()) if member["voter"]]

    def leader(self) -> Pod:
        def leading() -> list[Pod]:
            return [pod for pod in self.serving() if self.report(pod).get("role") == "leader"]

        return wait(leading, "a leader")[0]

    def await_rollout(self) -> None:
        self.kubectl(f"rollout status {self.kind}/orders")

    def settle(self, replicas: int = 3) -> None:
        """Wait until exactly `replicas` pods exist, all are ready, and only they vote."""

        def is_settled() -> bool:
            pods = self.pods()
            if len(pods) != replicas or not all(pod.ready and not pod.terminating for pod in pods):
                return False
            voters = self.voters(random.choice(pods))
            alive = [address for address in voters if any(f"//{p.ip}:" in address or p.name in address for p in pods)]
            return len(alive) == len(voters) == min(3, replicas)

        wait(is_settled, f"{replicas} ready pods, and their votes")

    def await_lock(self) -> None:
        """Wait until the group grants locks, and has run the schedule once more."""

        def is_granted() -> bool:
            return any(request(pod.ip, WEB_PORT, "/export", "POST")[0] == 200 for pod in self.serving()[:1])

        wait(is_granted, "a lock")
        runs = len(self.due_times())
        wait(lambda: len(self.due_times()) > runs, "a run of the schedule")

    def check_command(self) -> None:
        """Check that `coord job ls` needs no flags in any pod."""
        for pod in self.serving():
            listed = self.kubectl(f"exec {pod.name} -- coord job ls")
            assert re.search(r"^report ", listed, re.MULTILINE), f"{pod.name} does not list the job: {listed}"

    def stored_keys(self) -> list[str]:
        return self.kubectl(f"exec {self.leader().name} -- coord ls settings/").split()

    def logs(self) -> dict[str, str]:
        """Return the log of each container that has ever run."""
        return {path.stem: path.read_text(errors="replace") for path in self.cluster.logs.glob(f"{self.namespace}_*")}

    def holds(self) -> list[Hold]:
        """Return the holds of the export lock. Each lasted at least from its first to its last line in a log."""
        holds: dict[tuple[str, str], Hold] = {}
        for container, log in self.logs().items():
            for at, pid, token in re.findall(r" F (\S+ \S+) (\d+) INFO orders export (\d+) ", log):
                logged, holder = datetime.strptime(f"{at}Z", "%Y-%m-%d %H:%M:%S,%f%z").timestamp(), f"{container} {pid}"
                hold = holds.get((holder, token), Hold(int(token), holder, logged, logged))
                holds[holder, token] = hold._replace(last=logged)
        return list(holds.values())

    def due_times(self) -> list[tuple[int, str]]:
        """Return the due time of each run of the schedule, and the name of the pod that ran it."""
        return [
            (int(datetime.fromisoformat(due).timestamp()), container.split("_")[1])
            for container, log in self.logs().items()
            for due in re.findall(r"INFO orders report for (\S+)\n", log)
        ]
