"""A member or a legitimate client with keys, in its own process. It is controlled like `support.member_program`."""

import os
import resource
import threading
from pathlib import Path
from typing import Any

import coord
from coord._platform.clock import clock
from real.campaigns.child import run_child
from support.member_program import Served

#: The usual limit on a process's file descriptors.
DESCRIPTORS = 1024
#: Writing this value to /proc/self/clear_refs resets the process's peak memory usage.
_FORGET_PEAK = "5"


class HostileServed(Served):
    """A member under attack."""

    def begin(self) -> None:
        """Reset the peak memory usage that `measurements` reports."""
        Path("/proc/self/clear_refs").write_text(_FORGET_PEAK, encoding="ascii")

    def measurements(self) -> dict[str, Any]:
        status = Path("/proc/self/status").read_text(encoding="ascii")
        sizes = dict(line.split(":", 1) for line in status.splitlines())
        counters = self._node._caller.running_loop().engine.counters
        return {
            "peak": int(sizes["VmHWM"].split()[0]) << 10,
            "now": int(sizes["VmRSS"].split()[0]) << 10,
            "descriptors": len(os.listdir("/proc/self/fd")),
            "leader_changes": counters.leader_changes,
            "term": self._node.status().term,
            "lag": counters.loop_lag_max,
            # The prefixes are those that docs/internals/design.md uses for these metrics.
            "refused": {
                **{f"T {reason}": count for reason, count in counters.transport_dropped.items()},
                **{f"M {reason}": count for reason, count in counters.frames_dropped.items()},
                **{f"C {reason}": count for reason, count in counters.clients_shed.items()},
            },
        }


class Honest:
    """A legitimate client that writes at a steady rate from several threads."""

    def __init__(self, client: coord.Client) -> None:
        self._client = client
        self._took: list[float] = []
        self._errors: list[str] = []
        self._rest = threading.Event()

    def begin(self, threads: int, every: float) -> None:
        for number in range(threads):
            threading.Thread(target=self._write, args=(number / threads * every, every), daemon=True).start()

    def _write(self, after: float, every: float) -> None:
        due, number = clock() + after, 0
        while not self._rest.wait(max(0.0, due - clock())):
            number += 1
            try:
                self._client.config.put(self._client.name, number, timeout=120.0)
            except coord.CoordError as error:
                self._errors.append(f"{type(error).__name__}: {error}")
            # Measure from the due time, so that a slow write does not hide the delay of later writes.
            self._took.append(clock() - due)
            due += every

    def taken(self) -> dict[str, Any]:
        """Return the writes' durations in seconds and their errors, since the previous call."""
        took, self._took = self._took, []
        errors, self._errors = self._errors, []
        return {"took": took, "errors": errors}


def start(keys: list[str], address: str = "", **settings: Any) -> Honest | HostileServed:
    """Start a client of the member at `address`, or a member if no address is given."""
    settings["keys"] = coord.Keys.load(*keys)
    if address:
        return Honest(coord.connect([address], **settings))
    resource.setrlimit(resource.RLIMIT_NOFILE, (DESCRIPTORS, DESCRIPTORS))
    return HostileServed(coord.Node(**settings, registry=None).start())


if __name__ == "__main__":
    run_child(start)
