"""Starts a campaign's child processes that are not part of a `Group`, and sends requests to several processes."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

from support.member_processes import MemberProcess
from support.waiting import MAX_WAIT


class ScriptProcess(MemberProcess):
    """Runs a script that calls `real.campaigns.child.run_child`, and writes its log to the directory `logs`."""

    def __init__(self, script: Path, name: str, logs: Path, *, forked: bool = True, **settings: Any) -> None:
        super().__init__(name, {name: ""}, logs, {})
        self.script, self.forked = script, forked
        self.settings = {"name": name, "options": {}, **settings}


def call_all(processes: Iterable[MemberProcess], do: str, *, wait: float = MAX_WAIT, **arguments: Any) -> list[Any]:
    """Send a request to all processes concurrently, and return the results. Waits up to `wait` seconds for each."""
    futures = [process.ask(do, **arguments) for process in processes]
    return [future.result(wait) for future in futures]
