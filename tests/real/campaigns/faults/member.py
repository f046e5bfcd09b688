"""A member process like `support.member_program`, with its own clients and a disk that fails on demand."""

import logging
import math
import threading
import time
from functools import partial
from typing import Any

import coord
from coord._backends.member import MemberBackend, _mint
from coord._consensus.storage.directory import DataDirectory, open_directory
from coord._features.calls import steps
from coord._member.joining import Joining, others
from real.campaigns.child import run_child
from real.campaigns.faults.clients import Clients
from real.campaigns.faults.disk import FaultyDisk
from real.campaigns.faults.record import Recorder
from support.member_program import Served


class FaultyMember(MemberBackend):
    def __init__(self, node, config, disk):
        super().__init__(node, config)
        self._disk = disk

    def _open_directory(self) -> DataDirectory | None:
        assert self._data_dir is not None
        return open_directory(
            self._data_dir,
            group=self.group,
            name=self.name,
            fingerprint=self._fingerprint,
            mint=_mint,
            files=self._disk,
        )


class FaultyNode(coord.Node):
    """A node on a faulty disk. With `lies`, it is a mutant that answers linearizable reads from its own replica."""

    def __init__(self, *arguments: Any, disk: FaultyDisk, lies: bool, **settings: Any) -> None:
        super().__init__(*arguments, **settings)
        self._backend = FaultyMember(self, self._backend.config, disk)
        if lies:
            steps.confirm_reads = _confirm_nothing


def _confirm_nothing(*arguments):
    yield from ()


def keep_to_proxies() -> None:
    """Make the member use only its configured peer addresses.

    Each member reaches the others through its own proxies. Addresses from the log or from a peer's greeting would
    bypass a partition, or use the wrong link.
    """
    Joining.peers = lambda joining: others(joining._configured, joining._replica.identity.name)


class FaultyServed(Served):
    def __init__(self, node: coord.Node, disk: FaultyDisk, record: str, process: str) -> None:
        super().__init__(node)
        self._disk = disk
        self._record = record
        self._process = process
        self._recorder: Recorder | None = None
        self._clients: Clients | None = None

    def begin_clients(self, **settings: Any) -> None:
        self._recorder = Recorder(self._record, self._process)
        self._clients = Clients(self._node, self._recorder, seed=self._process, **settings)

    def end_clients(self, timeout: float) -> None:
        if self._clients is not None:
            self._clients.stop(timeout)

    def write_once(self, timeout: float) -> int:
        """Make one extra write. Returns its revision, or 0 if it was not acknowledged."""
        assert self._clients is not None
        return self._clients.write_once(timeout)

    def mark(self) -> int:
        """Make a final write after the clients have stopped, and return its revision."""
        assert self._clients is not None
        return self._clients.mark()

    def told(self) -> int:
        """Return the latest revision that the clients' watch has delivered."""
        assert self._clients is not None
        return self._clients.told

    def acknowledged(self) -> int:
        """Return the number of acknowledged writes in this process."""
        return self._recorder.acknowledged if self._recorder is not None else 0

    def disk(self, mode: str, seconds: float = 0.0) -> None:
        self._disk.be(mode, seconds)

    def disk_measurements(self) -> dict[str, int]:
        return {"faults": self._disk.faults, "syncs_after_failure": self._disk.syncs_after_failure}

    def measurements(self) -> dict[str, Any]:
        """Return the member's counters. Works even if the member has failed."""
        replica = self._node._caller.running_loop().engine
        counters = replica.counters
        return {
            "elections": counters.elections,
            "step_downs": counters.step_downs,
            "dropped": counters.frames_dropped,
            "refusal": replica.refusals.reason,
            "snapshots_installed": counters.snapshots_installed,
            "failure": None if replica.failure is None else type(replica.failure).__name__,
            "notes": [f"{note.at:.3f} {note.kind}: {note.text}" for note in counters.recent[-12:]],
        }

    def hog(self, threads: int, seconds: float) -> None:
        """Run CPU-bound threads that compete for the GIL."""
        end = time.monotonic() + seconds

        def work() -> None:
            while time.monotonic() < end:
                sum(range(1000))

        working = [threading.Thread(target=work) for _ in range(threads)]
        for thread in working:
            thread.start()
        for thread in working:
            thread.join()

    def block_logs(self, seconds: float) -> None:
        """Block every logging call for `seconds`, as a full pipe would."""
        until = time.monotonic() + seconds

        def block(record: logging.LogRecord) -> bool:
            time.sleep(max(0.0, until - time.monotonic()))
            return True

        for handler in logging.getLogger().handlers:
            handler.addFilter(block)

    def local(self, key: str) -> Any:
        return self._node.config.get(key, max_age=math.inf)


def start(
    serving: type[FaultyServed],
    record: str,
    process: str,
    journal: str,
    proxied: bool,
    slow: float = 0.0,
    **settings: Any,
) -> FaultyServed:
    """Start a member on a faulty disk. `slow`: seconds that are added to each sync from the start."""
    disk = FaultyDisk(journal)
    if slow:
        disk.be("slow", slow)
    if proxied:
        keep_to_proxies()
    return serving(FaultyNode(**settings, disk=disk, registry=None).start(), disk, record, process)


if __name__ == "__main__":
    run_child(partial(start, FaultyServed))
