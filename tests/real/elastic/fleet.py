"""The part of Kubernetes that elastic groups depend on: pods that are started, probed, listed in DNS and stopped.

`real.elastic.loopback` runs the pods on loopback addresses. `real.k8s` uses a real cluster instead.
"""

import contextlib
import http.client
import json
import os
import secrets
import signal
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import coord
from coord._platform.clock import clock
from support.checkout import search_path

#: The timeout of each wait, in seconds.
DEADLINE = 180.0
GROUP = "orders"
_POLL_SECONDS = 0.1


@dataclass(eq=False)
class Pod:
    name: str
    ip: str
    #: The leader of a process group that contains all processes of the pod.
    process: subprocess.Popen[bytes]
    #: The process that gets SIGTERM.
    main_pid: int
    #: When the pod got SIGTERM or SIGKILL, and when its exit was noticed.
    signalled_at: float | None = None
    exited_at: float | None = None
    killed: bool = False


class Fleet(ABC):
    """A context manager. On exit, all pods are killed, and after an error the ends of their logs are printed."""

    def __init__(self, directory: Path, port: int, probe_port: int) -> None:
        self.directory = directory
        self.port, self.probe_port = port, probe_port
        #: Fields of `coord.Options`, for the pods and for `connect`.
        self.options: dict[str, Any] = {}
        self.secret = secrets.token_hex(32)
        #: Every pod that was ever started, oldest first.
        self.pods: list[Pod] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        remaining = [pod for pod in self.pods if pod.exited_at is None]
        for pod in remaining:
            _signal_group(pod, signal.SIGKILL)
            pod.process.wait()
        if error is not None:
            for pod in {*remaining, *self.pods[-6:]}:
                print(f"--- {pod.name} at {pod.ip}", *self.log(pod).splitlines()[-15:], sep="\n")

    @abstractmethod
    def start(self) -> Pod:
        """Start a pod with a new name, a new address and an empty directory, and list it in DNS. Does not wait."""

    @abstractmethod
    def unlist(self, pod: Pod) -> None:
        """Remove the pod's address from DNS. Called when the pod has exited."""

    def spawn(self, name: str, command: list[str], variables: dict[str, str], **more: Any) -> subprocess.Popen[bytes]:
        """Start a process in a process group of its own, with its output in NAME.log."""
        environment = {**python_environment(self.directory), **variables}
        with open(self.directory / f"{name}.log", "ab") as log:
            return subprocess.Popen(command, env=environment, stdout=log, stderr=log, start_new_session=True, **more)

    # -- Actions

    @property
    def running(self) -> list[Pod]:
        """The pods that were neither terminated nor killed, oldest first."""
        return [pod for pod in self.pods if pod.signalled_at is None]

    def terminate(self, *pods: Pod) -> None:
        """Send SIGTERM. A terminating pod stays in DNS until it has exited. Does not wait."""
        for pod in pods:
            pod.signalled_at = clock()
            os.kill(pod.main_pid, signal.SIGTERM)

    def kill(self, *pods: Pod) -> None:
        """Kill all processes of these pods, and remove the pods from DNS."""
        for pod in pods:
            pod.signalled_at, pod.killed = clock(), True
            _signal_group(pod, signal.SIGKILL)
        self.wait_exited(pods)

    def pause(self, *pods: Pod) -> None:
        for pod in pods:
            _signal_group(pod, signal.SIGSTOP)

    def resume(self, *pods: Pod) -> None:
        for pod in pods:
            _signal_group(pod, signal.SIGCONT)

    def scale(self, replicas: int) -> None:
        """Start pods, or terminate the oldest, all together. Waits until the remaining pods are ready."""
        surplus = self.running[: max(0, len(self.running) - replicas)]
        self.terminate(*surplus)
        while len(self.running) < replicas:
            self.start()
        self.wait_exited(surplus)
        self.wait_ready(self.running)

    def roll_out(self) -> None:
        """Replace every pod, as with `maxSurge: 1` and `maxUnavailable: 0`. Like Kubernetes, this starts the next pod
        without waiting for a terminating one."""
        for old in self.running:
            self.wait_ready([self.start()])
            self.terminate(old)

    # -- Observations

    def log(self, pod: Pod) -> str:
        return (self.directory / f"{pod.name}.log").read_text(errors="replace")

    def why_not_ready(self, pod: Pod) -> str:
        """Return "" if `/readyz` succeeds, and otherwise the reason."""
        status, text = request(pod.ip, self.probe_port, "/readyz")
        return "" if status == 200 else text.strip() or f"status {status}"

    def members(self) -> list[dict[str, Any]]:
        """Return the member rows of the leader's status page, or no rows if no running pod has a leader's report."""
        for pod in self.running:
            status, text = request(pod.ip, self.probe_port, "/report.json")
            report = json.loads(text) if status == 200 else {}
            if report.get("role") == "leader" and report["quorum_ok"] and not report["problem"]:
                return list(report["members"])
        return []

    def voters(self) -> list[Pod]:
        """Return the running pods that the leader lists as voters."""
        addresses = {member["address"] for member in self.members() if member["voter"]}
        return [pod for pod in self.running if self.address(pod) in addresses]

    def leader(self) -> Pod:
        def leading() -> list[Pod]:
            return [pod for pod in self.running if request(pod.ip, self.probe_port, "/leader")[0] == 200]

        return self.wait(leading, "a leader")[0]

    def address(self, pod: Pod) -> str:
        return f"tcp://{pod.ip}:{self.port}"

    def connect(self) -> coord.Client:
        """Return a started client of the running pods."""
        addresses = [self.address(pod) for pod in self.running]
        keys, options = coord.Keys(self.secret), coord.Options(**self.options)
        return coord.connect(addresses, group=GROUP, keys=keys, options=options, timeout=DEADLINE)

    def stored_keys(self, prefix: str) -> list[str]:
        with self.connect() as client:
            return [key for key, _ in client.config.items(prefix, linearizable=True, timeout=DEADLINE)]

    def slowest_exit(self) -> float:
        """Wait until all terminated pods have exited. Returns the longest time that an exit took, in seconds."""
        terminated = [pod for pod in self.pods if pod.signalled_at is not None and not pod.killed]
        self.wait_exited(terminated)
        return round(max(pod.exited_at - pod.signalled_at for pod in terminated), 2)

    # -- Waiting

    def wait[T](self, condition: Callable[[], T], what: str, seconds: float = DEADLINE) -> T:
        """Return the first true result of `condition`. Fails if a pod exits without having been signalled."""
        deadline = clock() + seconds
        while True:
            self._reap()
            if result := condition():
                return result
            assert clock() < deadline, f"timed out after {seconds:g} s waiting for {what}. {self._describe()}"
            time.sleep(_POLL_SECONDS)

    def run_for(self, seconds: float) -> None:
        end = clock() + seconds
        self.wait(lambda: clock() >= end, "the end of a pause", seconds + DEADLINE)

    def wait_ready(self, pods: Iterable[Pod]) -> None:
        for pod in pods:
            self.wait(lambda pod=pod: not self.why_not_ready(pod), f"{pod.name} to be ready")

    def wait_exited(self, pods: Iterable[Pod]) -> None:
        for pod in pods:
            self.wait(lambda pod=pod: pod.exited_at is not None, f"{pod.name} to exit")

    def wait_members(self, voters: int, members: int | None = None) -> None:
        """Wait until the group has exactly `voters` voters, all of them running pods, and `members` members in all."""

        def settled() -> bool:
            rows = self.members()
            voting = [row["address"] for row in rows if row["voter"]]
            live = set(voting) <= set(map(self.address, self.running))
            return live and len(voting) == voters and members in (None, len(rows))

        self.wait(settled, f"{voters} live voters among {members or 'any number of'} members")

    def _reap(self) -> None:
        for pod in self.pods:
            if pod.exited_at is None and (code := pod.process.poll()) is not None:
                pod.exited_at = clock()
                # A container's other processes end with its main process.
                _signal_group(pod, signal.SIGKILL)
                self.unlist(pod)
                assert pod.signalled_at is not None, f"{pod.name} exited unexpectedly with code {code}"
                assert pod.killed or code == 0, f"{pod.name} exited with code {code} after SIGTERM"

    def _describe(self) -> str:
        probes = {pod.name: self.why_not_ready(pod) or "ready" for pod in self.running}
        members = [(row["name"], row["address"], "voter" if row["voter"] else "learner") for row in self.members()]
        return f"Probes: {probes}. Members: {members}. Logs are in {self.directory}."


def python_environment(directory: Path) -> dict[str, str]:
    """Return the environment of a Python process that imports the tests and the coord under test."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("COORD_")}
    environment["PYTHONPATH"] = search_path(Path(coord.__file__).parent.parent)
    if environment.pop("PYTHONDONTWRITEBYTECODE", ""):
        # Otherwise each pod would spend seconds compiling coord.
        environment.setdefault("PYTHONPYCACHEPREFIX", str(directory / "pycache"))
    return environment


def request(
    ip: str, port: int, path: str, method: str = "GET", body: str | None = None, timeout: float = 5.0
) -> tuple[int, str]:
    """Return the status and body of an HTTP response, or 0 and the error if there is none."""
    try:
        with contextlib.closing(http.client.HTTPConnection(ip, port, timeout=timeout)) as connection:
            connection.request(method, path, body)
            response = connection.getresponse()
            return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, repr(error)


def _signal_group(pod: Pod, number: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pod.process.pid, number)
