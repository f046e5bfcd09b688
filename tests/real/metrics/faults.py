"""Groups of real members that export metrics, and the faults that can be injected into them."""

import itertools
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import coord
from real.campaigns.faults.disk import SmallDisk
from real.metrics.prometheus import ScrapedGroup
from support.waiting import until

#: The alert thresholds assume the default election timeout. These options make locks expire and disks fill sooner.
OPTIONS: dict[str, Any] = {"session_ttl": 6.0, "wal_segment_bytes": 256 << 10}
VALUE_BYTES = 50_000
#: The state must outgrow the reserve, or a member would keep working on a full disk.
KEYS = 8


class LoadedGroup(ScrapedGroup):
    """A named group, with a client that writes continuously."""

    def __init__(self, directory: Path, name: str, addresses: Iterator[str]) -> None:
        directory.mkdir()
        super().__init__(directory, addresses, **OPTIONS)
        self.name = name
        for member in self.members.values():
            member.settings["group"] = name
        #: The disk of member a, if `limit_disk` was called.
        self.disk: SmallDisk | None = None
        self._done = threading.Event()
        self._writer = threading.Thread(target=self._write)

    def __enter__(self) -> LoadedGroup:
        super().__enter__()
        self._writer.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._done.set()
        self._writer.join()
        super().__exit__(*error)

    def limit_disk(self) -> SmallDisk:
        """Give member a its own small in-memory disk, before it starts. The caller must close the disk.

        Raises PermissionError if this process may not mount file systems.
        """
        member, place = self["a"], self["a"].data_dir.with_name("disk")
        self.disk = SmallDisk(place, "64m")
        member.prefix = self.disk.prefix
        member.settings["data_dir"] = str(place / "data")
        return self.disk

    def _write(self) -> None:
        with coord.connect(list(self.peers.values()), name="writer", group=self.name) as client:
            keys = itertools.cycle(range(KEYS))
            while not self._done.wait(0.2):
                client.config.put(f"key{next(keys)}", "x" * VALUE_BYTES, timeout=60.0)


def kill_leader(group: LoadedGroup) -> None:
    group.leader().kill()


def pause_member(group: LoadedGroup) -> None:
    """Pause a follower, so that its connections stay open but it does not respond."""
    group.followers()[0].pause()


def fill_disk(group: LoadedGroup) -> None:
    """Fill the leader's disk."""
    assert group.disk is not None
    member, leader = group["a"], group.leader()
    if leader is not member:
        leader.call("transfer", to=member.name, timeout=10.0)
    group.disk.fill()
    until(lambda: "no room for the log" in member.log.read_text(errors="replace"), "the log has no room left")


def starve_loop(group: LoadedGroup) -> None:
    """Make a follower's application hold the GIL repeatedly, for 0.5 s each time."""
    group.followers()[0].call("begin_load", threads=0, call=0.5, pause=0.2)


def lose_lock(group: LoadedGroup) -> None:
    """Pause a lock's holder until another member has acquired the lock."""
    holder, other = group.followers()
    holder.call("lock", name="work")
    holder.pause()
    other.call("lock", name="work")
    holder.resume()
