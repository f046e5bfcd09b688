"""Benchmark adapters for PySyncObj: one with default settings, and one tuned for fast, journaled writes."""

import importlib.util
import threading
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Any

from benchmarks.processes import Ports
from benchmarks.systems import Client, Embedded, MemberClient, Terms


class PySyncObjClient(MemberClient):
    def __init__(self, settings: dict[str, Any], at: str) -> None:
        import pysyncobj
        from pysyncobj.batteries import ReplDict, ReplLockManager

        super().__init__()
        self._names = {address: member for member, address in settings["addresses"].items()}
        self._timeout = settings["patience"]
        self._map = ReplDict()
        self._locks = ReplLockManager(autoUnlockTime=75)
        others = [address for member, address in settings["addresses"].items() if member != at]
        conf = pysyncobj.SyncObjConf(**settings["conf"])
        self._object = pysyncobj.SyncObj(settings["addresses"][at], others, conf, [self._map, self._locks])

    def put(self, key: str, value: bytes) -> object:
        return self._map.set(key, value, sync=True, timeout=self._timeout)

    def put_async(self, key: str, value: bytes) -> Callable[[], object]:
        answer: Future[None] = Future()

        def done(_: object, failure: int) -> None:
            if failure:
                answer.set_exception(RuntimeError(f"PySyncObj failed with reason {failure}"))
            else:
                answer.set_result(None)

        self._map.set(key, value, callback=done)
        return answer.result

    def read_local(self, key: str) -> object:
        return self._map.get(key)

    def lock(self, name: str) -> _Lock:
        if name == "shared":
            # PySyncObj treats all threads of a process as one holder, and waiters have to poll.
            raise NotImplementedError
        return _Lock(self._locks, name, self._timeout)

    def leader(self) -> str | None:
        leader = self._object._getLeader()
        return None if leader is None else self._names[leader.address]

    def hand_over(self) -> None:
        handed_over = threading.Event()
        self._object.transferLeadership(callback=lambda *_: handed_over.set())
        handed_over.wait(self._timeout)


class _Lock:
    def __init__(self, locks: Any, name: str, timeout: float) -> None:
        self._locks, self._name, self._timeout = locks, name, timeout

    def __enter__(self) -> None:
        if not self._locks.tryAcquire(self._name, sync=True, timeout=self._timeout):
            raise RuntimeError(f"PySyncObj lock {self._name!r} is held by another client.")

    def __exit__(self, *_: object) -> None:
        self._locks.release(self._name, sync=True, timeout=self._timeout)


def connect(settings: dict[str, Any], at: str) -> Client:
    return PySyncObjClient(settings, at)


class PySyncObj(Embedded):
    name, module, lane = "PySyncObj", "pysyncobj", "M"
    note = "as it comes: log in memory, sent every 100 ms"

    def __init__(self, directory: Path, ports: Ports, terms: Terms) -> None:
        super().__init__(directory, ports, terms)
        self._addresses = {member: f"127.0.0.1:{ports.take()}" for member in self.members}

    @classmethod
    def missing(cls) -> str:
        return "" if importlib.util.find_spec("pysyncobj") else "pip install pysyncobj"

    def settings(self, member: str) -> dict[str, Any]:
        conf = self.conf(member)
        if self.terms.whole_log:
            conf |= {"logCompactionMinEntries": 1 << 30, "logCompactionMinTime": 1 << 30}
        return {"at": member, "addresses": self._addresses, "patience": self.terms.patience, "conf": conf}

    def conf(self, member: str) -> dict[str, Any]:
        return {}


class PySyncObjTuned(PySyncObj):
    name, lane = "PySyncObj, tuned", "P"
    note = "appendEntriesUseBatch=False and a journal, which it never syncs"

    def conf(self, member: str) -> dict[str, Any]:
        return {"appendEntriesUseBatch": False, "journalFile": str(self.directory / f"{member}.journal")}
