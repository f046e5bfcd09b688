"""Pods on loopback addresses, with keys, forked workers that call `coord.open`, and an injected resolver. Linux only.

with LoopbackFleet(directory, options=FAST) as fleet:
    fleet.scale(3)
    fleet.roll_out()
    fleet.wait_members(voters=3, members=3)
    fleet.check()
"""

import json
import math
import os
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from coord._platform.clock import clock
from real.elastic import pod_history, pod_main, pod_system
from real.elastic.fleet import GROUP, Fleet, Pod
from real.elastic.pod_history import History, Hold, Write
from support.checkout import search_path
from support.ports import free_port

#: Where the member runs: in the master (as with `gunicorn --preload`), in a worker, or in a worker's helper process.
MODES = {"preload": {"on_fork": "attach"}, "thread": {"mode": "thread"}, "process": {"mode": "process"}}
#: Options that halve the waits that depend on the election timeout.
FAST = {"heartbeat": 0.1, "election_timeout": (0.75, 1.5), "disk_stall_timeout": 0.75, "session_ttl": 6.0}
_PROGRAM = (
    "import real.elastic.pod_system as s; s.install(); import real.elastic.pod_main as m; raise SystemExit(m.main())"
)


class LoopbackFleet(Fleet):
    def __init__(
        self,
        directory: Path,
        *,
        modes: Sequence[str] = tuple(MODES),
        workers: int = 2,
        pace: float = 0.1,
        hold_seconds: float = 0.1,
        options: Mapping[str, Any] | None = None,
        **arguments: Any,
    ) -> None:
        """modes: used in rotation. pace: seconds between a worker's writes, and between its holds; 0: no load.
        options: fields of `coord.Options`. arguments: for `coord.open`, where `voters` defaults to 3."""
        super().__init__(directory, free_port(), free_port())
        self._modes = modes
        self._arguments = {"voters": 3, "seeds": f"dns+tcp://{pod_system.SERVICE}:{self.port}", **arguments}
        #: Changes apply to pods that start later.
        self.settings = {"workers": workers, "pace": pace, "hold_seconds": hold_seconds, "clock_offset": 0.0}
        #: The directory of an earlier release for pods that start later, or None for the coord under test.
        self.release: Path | None = None
        self.options = dict(options or {})
        self._records: dict[str, tuple[float, float]] = {}
        self._history = History()
        self._holds: dict[tuple[int, str], Hold] = {}
        #: The number of bytes already read from each history file.
        self._offsets: dict[Path, int] = {}
        self._publish()

    def start(self, *, listed_after: float = 0.0, stale: float = 0.0, mode: str = "", **arguments: Any) -> Pod:
        """listed_after: seconds until DNS lists the pod. stale: the age of the DNS answers that the pod gets."""
        number = len(self.pods)
        name, ip = f"pod-{number}", f"127.1.{number // 250}.{number % 250 + 1}"
        mode = mode or self._modes[number % len(self._modes)]
        own = {
            "group": GROUP,
            "data_dir": str(self.directory / name),
            # All pods share one network stack, so they cannot use the default, which is every address.
            "bind": f"tcp://{ip}:{self.port}",
            "metrics": f"{ip}:{self.probe_port}",
        }
        settings = {
            **self.settings,
            **{"name": name, "directory": str(self.directory), "parent": os.getpid(), "stale": stale},
            "options": self.options,
            "open": {**own, **MODES[mode], **self._arguments, **arguments},
        }
        self._records[ip] = clock() + listed_after, math.inf
        self._publish()
        variables = {"COORD_SECRET": self.secret, pod_system.SETTINGS: json.dumps(settings)}
        if self.release is not None:
            variables["PYTHONPATH"] = search_path(self.release)
        process = self.spawn(name, self.command(name), variables, cwd=self.directory, stdin=subprocess.DEVNULL)
        self.pods.append(Pod(name, ip, process, process.pid))
        return self.pods[-1]

    def command(self, name: str) -> list[str]:
        """Return the command line of the pod with this name."""
        return [sys.executable, "-c", _PROGRAM]

    def unlist(self, pod: Pod) -> None:
        start, end = self._records[pod.ip]
        self._records[pod.ip] = start, min(end, clock())
        self._publish()

    def cut_off_from_dns(self, pod: Pod) -> None:
        """Remove a running pod from DNS and make its lookups fail, so that it never connects to later pods."""
        (self.directory / f"{pod.name}.{pod_system.DNS_DOWN}").touch()
        self.unlist(pod)

    def _publish(self) -> None:
        draft = self.directory / f"{pod_system.RECORDS}.new"
        draft.write_text(json.dumps(self._records))
        draft.replace(self.directory / pod_system.RECORDS)

    # -- Results

    def history(self) -> History:
        """Return all events that the workers have recorded so far."""
        history = self._history
        for path in self.directory.glob("*.history"):
            offset = self._offsets.get(path, 0)
            if path.stat().st_size == offset:
                continue
            with open(path, "rb") as file:
                file.seek(offset)
                lines = [line for line in file if line.endswith(b"\n")]
            self._offsets[path] = offset + sum(map(len, lines))
            for kind, *fields in map(json.loads, lines):
                if kind == "write":
                    history.writes.append(Write(*fields))
                elif kind == "hold":
                    self._holds[fields[0], fields[1]] = Hold(*fields)
                else:
                    history.groups.add(fields[0])
                    history.most_members = max(history.most_members, fields[1])
        history.holds = list(self._holds.values())
        return history

    def lookups(self, pod: Pod) -> list[float]:
        """Return the times at which the pod resolved the service's name."""
        return [float(line) for line in (self.directory / f"{pod.name}.lookups").read_text().split()]

    def wait_writes(self, pods: Iterable[Pod]) -> None:
        """Wait until every worker of these pods has completed a write that started after now."""
        since = clock()

        def writers(pod: Pod) -> set[str]:
            recent = {write.writer for write in self.history().writes if write.started > since}
            return {writer for writer in recent if writer.startswith(f"{pod.name}.")}

        for pod in pods:
            self.wait(lambda pod=pod: len(writers(pod)) == self.settings["workers"], f"writes of {pod.name}")

    def wait_grant(self) -> None:
        """Wait until a worker is granted the lock after now."""
        since = clock()
        self.wait(lambda: any(hold.first > since for hold in self.history().holds), "a grant of the lock")

    def check(self) -> dict[str, int]:
        """Run all checkers that apply to one group. Returns the number of items that each one checked."""
        history = self.history()
        pod_history.check_one_group(history.groups)
        return {
            "writes": pod_history.check_writes(history.writes, self.stored_keys(pod_main.PREFIX)),
            "holds": pod_history.check_holds(history.holds),
            "most members": pod_history.check_size(history.most_members, self._arguments["voters"]),
        }
