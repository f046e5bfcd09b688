"""Presence tracking: three processes join a party, and a watcher is notified when one is killed and when it returns.

This process is `a`, and starts `b` and `c`. On one machine, a killed process is detected within about a second. A lost
machine stays in the party until its session expires.
"""

import queue
import subprocess
import sys
from collections.abc import Iterable
from typing import Any

import coord

NAMES = ("a", "b", "c")
TIMEOUT = 30.0


def serve(name: str) -> None:
    """Run worker `b` or `c` until the parent closes this process's stdin or exits."""
    with coord.from_env(data_dir="shared") as here:
        here.counter("started").add(1, timeout=TIMEOUT)
        # The process stays in the party until it leaves or stops. It rejoins automatically if its session is lost.
        here.party("workers", value={"name": name, "role": "worker"}).join(timeout=TIMEOUT)
        sys.stdin.read()


def start(name: str) -> subprocess.Popen[bytes]:
    """Start a worker in a child process. The child detects the parent's exit when the stdin pipe closes."""
    return subprocess.Popen([sys.executable, __file__, name], stdin=subprocess.PIPE)


def by_name(members: dict[str, Any]) -> dict[str, Any]:
    """Return the values of the party's members, sorted by the name that each one has published."""
    return dict(sorted({value["name"]: value for value in members.values()}.items()))


def wait_for(names: Iterable[str], updates: queue.SimpleQueue[dict[str, Any]]) -> dict[str, Any]:
    """Block until the party consists of exactly `names`, and return its members."""
    while list(members := by_name(updates.get(timeout=TIMEOUT))) != list(names):
        continue
    return members


def main() -> None:
    others = {name: start(name) for name in NAMES[1:]}
    try:
        with coord.from_env(data_dir="shared") as here:
            here.wait_ready(TIMEOUT)
            party = here.party("workers", value={"name": "a", "role": "parent"})
            updates: queue.SimpleQueue[dict[str, Any]] = queue.SimpleQueue()
            party.watch(updates.put)
            party.join(timeout=TIMEOUT)
            for name, value in wait_for("abc", updates).items():
                print(f"{name} is here, a {value['role']}")

            others["b"].kill()
            wait_for("ac", updates)
            print("b was killed; when its session had ended, the others were told")

            others["b"].communicate()
            others["b"] = start("b")
            wait_for("abc", updates)
            print("b is back, by a new process")

            party.leave()
            print("a has left; still here:", ", ".join(wait_for("bc", updates)))
            print("workers were started", here.counter("started").value, "times")
    finally:
        for process in others.values():
            process.communicate(timeout=10)


if __name__ == "__main__":
    if len(sys.argv) == 2:
        serve(sys.argv[1])
    else:
        main()
