"""The application under test. It works on the items that it owns, and records each start and end in a shared journal.

It never calls `stop()`: its processes end through the interpreter's normal exit.
"""

import json
import os
from pathlib import Path

import coord
from coord._host import processes
from coord._platform.clock import clock
from real.elastic import pod_main, pod_system

NAME = "mail"
JOURNAL = "journal"
#: The owner of an item with a fenced resource checks `held()` this often.
_POLL_SECONDS = 0.05


class Application:
    def __init__(self) -> None:
        self.settings = json.loads(os.environ[pod_system.SETTINGS])
        self.preloaded = self.settings["open"].get("on_fork") == "attach"
        directory = Path(self.settings["directory"])
        self._journal = os.open(directory / JOURNAL, os.O_WRONLY | os.O_APPEND)
        self._guard = coord.FenceGuard.sqlite(directory / "fence.db", timeout=60) if self.settings["fenced"] else None
        pod_main.set_up_logging()
        # Members with the same host id would watch each other's processes, which separate machines cannot do.
        host = f"{self.settings['name']}-{processes._host()}"
        processes._host = lambda: host

    def start(self) -> None:
        """Open the coordinator and register the work. A preloaded application does this once, before it forks."""
        self._here = pod_main.open_coordinator(self.settings)
        self._here.shards(NAME, **self.settings["shards"]).on_assigned(self._work)
        if self.preloaded:
            os.register_at_fork(after_in_child=self._announce)
        else:
            self._announce()

    def _announce(self) -> None:
        self._record("worker", self.settings["name"])

    def _work(self, shard: coord.Shard) -> None:
        item, token, started = shard.item, shard.token, clock()
        if not shard.held():
            return
        if self._guard:
            self._guard.accept(str(item), token)
        self._record("start", item, token, self.settings["shards"]["count"], started)
        held_until, stopping = started, False
        while not stopping:
            stopping = shard.stopping.wait(_POLL_SECONDS if self._guard else None)
            now = clock()
            if held := shard.held():
                held_until = now
        if self._guard and not held:
            # This stands for a write that was in progress when the process was paused.
            self._record("late", item, token, self._guard.accept(str(item), token))
        self._record("end", item, token, held_until, clock())

    def _record(self, kind: str, *fields: object) -> None:
        os.write(self._journal, f"{json.dumps([kind, os.getpid(), *fields])}\n".encode())
