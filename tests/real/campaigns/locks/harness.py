"""A group of member processes that contend for one lock, with the operations that faults need."""

import sqlite3
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import coord
from coord._consensus.raft.batch import Batch, read_batch
from coord._platform.clock import clock
from real.campaigns.faults.harness import HANGS_SECONDS, Harness
from real.campaigns.locks.contenders import LOCK, RESOURCE, create
from real.campaigns.parent import call_all
from support.safety import check_states
from support.waiting import MAX_WAIT

#: Disable snapshots, so that the whole log is available to the checker.
WHOLE_LOG = {"snapshot_entries": 1 << 30, "snapshot_bytes": 1 << 40}
#: Try to extend a holder's work only if it has at least this many seconds left.
WORTH_SECONDS = 0.1
#: A holder that a fault targets keeps working for this many seconds, longer than any fault, or until `end_work`.
AT_WORK_SECONDS = 600.0


@dataclass(slots=True)
class Fault:
    """A fault of one member, with its start and end. A kill lasts until the member has restarted."""

    kind: str
    member: str
    began: float
    ended: float = float("inf")
    #: The token of the working holder that the fault targeted, or 0 if it targeted none.
    token: int = 0
    #: Whether a later holder had read the file before the fault ended.
    outlived: bool = False
    led: bool = False


@dataclass(slots=True)
class Outcome:
    """The data for the checker at the end of a run."""

    batches: list[Batch]
    state_hash: str
    faults: list[Fault] = field(default_factory=list)


class LockHarness(Harness):
    """`threads` gives the number of contenders in each member. Other members only replicate."""

    def __init__(
        self,
        directory: Path,
        network: str,
        names: str,
        threads: dict[str, int],
        *,
        lock_delay: float | None = None,
        volatile: bool = False,
        guarded: bool = True,
        **options: Any,
    ) -> None:
        super().__init__(directory, network, names, **{**WHOLE_LOG, **options})
        self.threads = threads
        self.database = str(directory / "shared.sqlite")
        create(self.database)
        self.clients = {"path": self.database, "threads": threads, "lock_delay": lock_delay, "guarded": guarded}
        self.faults: list[Fault] = []
        self._file = sqlite3.connect(self.database, timeout=MAX_WAIT)
        self.cleanup.callback(self._file.close)
        for member in self.members.values():
            member.script = Path(__file__).with_name("member.py")
            if volatile:
                member.settings["data_dir"] = None

    def __enter__(self) -> LockHarness:
        return self

    # -- Choosing a target

    def worker(self) -> tuple[str, int]:
        """Find a working holder and keep it working. Returns its member's name and its token."""

        def found() -> tuple[str, int] | None:
            asked = [(member.name, member.ask("busy")) for member in self.alive]
            for name, answer in asked:
                token, left = answer.result(MAX_WAIT)
                if left >= WORTH_SECONDS and self[name].call("linger", token=token, seconds=AT_WORK_SECONDS):
                    return name, token
            return None

        worker: tuple[str, int] = self.until(found, "a holder that is still working")
        return worker

    def waiter(self) -> str:
        """Return a member that waits for the lock and does not hold it."""

        def found() -> str:
            lock = self.alive[0].call("lock")
            holders = {owner for owner, _ in lock["holders"]}
            waiting = [name for name in lock["waiting"] if name not in holders and self[name] in self.alive]
            return waiting[-1] if waiting else ""

        name: str = self.until(found, "a member that waits")
        return name

    # -- Faults

    def begin_fault(self, kind: str, member: str, token: int = 0) -> Fault:
        """Record the start of a fault. Call this before injecting it."""
        fault = Fault(kind, member, clock(), token=token)
        self.faults.append(fault)
        return fault

    def end_fault(self, fault: Fault) -> None:
        """Record the end of a fault."""
        fault.ended = clock()

    def end_work(self, fault: Fault) -> None:
        """Let the targeted holder finish its work, and wait until it has recorded the outcome."""
        member = self[fault.member]
        member.call("linger", token=fault.token, seconds=0.0)
        self.until(lambda: member.call("over", token=fault.token), f"the end of {fault}")

    def until_outlived(self, fault: Fault) -> None:
        """Wait until a later holder has read the file.

        Gives up after `MAX_WAIT`, because a process that is paused during a transaction keeps the file locked.
        """
        deadline = clock() + MAX_WAIT
        while clock() < deadline:
            if self._newest() > fault.token:
                fault.outlived = True
                return
            self.hold(0.02)

    def _newest(self) -> int:
        """The newest token that the file has seen."""
        guard = coord.FenceGuard.sqlite(self._file)
        (written,) = self._file.execute("SELECT coalesce(max(token), 0) FROM writes").fetchone()
        return max(int(written), guard.newest(RESOURCE))

    def collect_outcome(self, name: str = LOCK) -> Outcome:
        """Stop the contenders, wait until the members converge, and collect the log."""
        call_all(self.alive, "end_clients", timeout=3 * HANGS_SECONDS)
        # A contender that timed out may still be granted the lock, and then releases it.
        self.until(lambda: not any(self.alive[0].call("lock", name=name).values()), "nobody has the lock or waits")
        settled = self.settled()
        check_states(settled)
        path, applied = self.directory / "log", settled[0]["applied_index"]
        self.alive[0].call("dump_log", path=str(path))
        batches, data, offset = [], path.read_bytes(), 0
        while offset < len(data):
            batch = read_batch(data, offset)
            offset += len(batch.data)
            if batch.last <= applied:
                batches.append(batch)
        return Outcome(batches, settled[0]["state_hash"], self.faults)
