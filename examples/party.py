"""Presence tracking: three processes join a party, and a watcher is notified when one is killed and when it returns.

This process is member `a`. Members `b` and `c` run in separate processes, as they would on other machines. The session
TTL is short, so that a killed process is detected quickly.
"""

from __future__ import annotations

import queue
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from typing import Any

import coord

NAMES = ("a", "b", "c")
OPTIONS = coord.Options(heartbeat=0.05, election_timeout=(0.3, 0.6), session_ttl=2.0)
TIMEOUT = 30.0


def member(name: str, directory: str) -> coord.Node:
    """Create the node for one member. Only `name` differs between the processes."""
    return coord.Node(
        name,
        bind=f"ipc://{directory}/{name}.sock",
        peers={peer: f"ipc://{directory}/{peer}.sock" for peer in NAMES},
        data_dir=f"{directory}/{name}",
        group="example",
        options=OPTIONS,
    )


def serve(name: str, directory: str) -> None:
    """Run member `b` or `c` until the parent closes this process's stdin or exits."""
    with member(name, directory) as node:
        node.counter("started").add(1, timeout=TIMEOUT)
        # The process stays in the party until it leaves or stops. It rejoins automatically if its session is lost.
        node.party("workers", value={"role": "worker"}).join(timeout=TIMEOUT)
        sys.stdin.read()


def start(name: str, directory: str) -> subprocess.Popen[bytes]:
    """Start a member in a child process. The child detects the parent's exit when the stdin pipe closes."""
    return subprocess.Popen([sys.executable, __file__, name, directory], stdin=subprocess.PIPE)


def wait_for(names: Iterable[str], updates: queue.SimpleQueue[dict[str, Any]]) -> dict[str, Any]:
    """Block until the party consists of exactly `names`, and return its members."""
    while list(members := updates.get(timeout=TIMEOUT)) != list(names):
        continue
    return members


def main(directory: str) -> None:
    others = {name: start(name, directory) for name in NAMES[1:]}
    try:
        with member("a", directory) as node:
            node.wait_ready(TIMEOUT)
            party = node.party("workers", value={"role": "parent"})
            updates: queue.SimpleQueue[dict[str, Any]] = queue.SimpleQueue()
            party.watch(updates.put)
            party.join(timeout=TIMEOUT)
            for name, value in wait_for("abc", updates).items():
                print(f"{name} is here, a {value['role']}")

            others["b"].kill()
            wait_for("ac", updates)
            print("b was killed; when its session had ended, the others were told")

            others["b"].communicate()
            others["b"] = start("b", directory)
            wait_for("abc", updates)
            print("b is back, by a new process")

            party.leave()
            print("a has left; still here:", ", ".join(party))
            print("workers were started", node.counter("started").value, "times")
    finally:
        for process in others.values():
            process.communicate(timeout=10)


if __name__ == "__main__":
    if len(sys.argv) == 3:
        serve(sys.argv[1], sys.argv[2])
    else:
        with tempfile.TemporaryDirectory(prefix="coord-") as directory:
            main(directory)
