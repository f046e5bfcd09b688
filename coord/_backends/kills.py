"""Warns when the processes that serve on a lone host keep being killed, for example by a memory limit.

In a larger group, the other members count a host's restarts. A lone host has only its data directory. Each long-lived
process holds a lock file there while it serves, and removes the file when it stops. A process that starts to serve
counts all unlocked files as one kill, because the workers of a container die together.
"""

import os
import random
from itertools import chain

from coord._client.loop import Loop
from coord._consensus.storage.directory import IDENTITY, boot_id
from coord._features.calls.caller import Caller
from coord._features.elections.candidate import ELECTIONS
from coord._host.lock_files import LockFile, probe
from coord._host.ownership import keep_owner
from coord._host.processes import this_process
from coord._logs.logs import Log
from coord._platform import files
from coord._platform.clock import clock
from coord._platform.descriptors import Descriptors
from coord._platform.file_locks import try_lock
from coord._platform.interrupts import ignoring
from coord._process.who_serves import Evidence
from coord._reporting.group_facts import RESTART_SECONDS, RESTARTS_MIN
from coord._reporting.work_problems import duration_text

_log = Log("coord.host")

#: The prefix of the lock files. With that of the liveness locks, earlier releases would count them as workers.
_SERVING = "serving-"
#: The file with the boot id and, on a second line, the times on `clock` at which the latest kills were found.
_KILLS = "kills"
_KILLS_MAX = 99
_FILE_BYTES = 2048


class KillCounter:
    """Counts kills during one lifetime of a coordinator. A disk error only disables the count."""

    def __init__(self, caller: Caller, loop: Loop, directory: str) -> None:
        self._caller = caller
        self._directory = directory
        self._mark: LockFile | None = None
        loop.at_end.append(self._release)

    def update(self) -> None:
        """Hold the lock file if this process serves, and release it otherwise. Runs on the loop's thread."""
        if not (self._has_work() and self._caller.serving.is_lasting()):
            self._release()
        # A new member would refuse an emptied directory that contains these files.
        elif self._mark is None and os.path.exists(f"{self._directory}/{IDENTITY}"):
            mark = self._mark = LockFile()
            process = " ".join(map(str, this_process() or (os.getpid(),))).encode()
            with ignoring(OSError):
                self._count_kill(process)
                name = f"{_SERVING}{random.SystemRandom().getrandbits(64):016x}"
                mark.acquire(f"{self._directory}/{name}", files.NO_FOLLOW)
                mark.write(process)

    def _has_work(self) -> bool:
        caller = self._caller
        serving = caller.serving
        candidates = chain.from_iterable(ELECTIONS.get(caller).copy().values())
        # `coord.open` serves without being asked, even in a script that ends with `exec` or `os._exit`.
        was_asked = serving.explicit or serving.wanted or serving.evidence >= Evidence.REQUESTS
        serves = was_asked and caller.declares_work and serving.active
        return serves or any(each.is_main_loop for each in candidates)

    def _release(self) -> None:
        if self._mark is not None:
            self._mark.release()
            self._mark = None

    def _count_kill(self, process: bytes) -> None:
        path = f"{self._directory}/{_KILLS}"
        opened = Descriptors()
        descriptor = opened.open(path, os.O_RDWR | os.O_CREAT | files.NO_FOLLOW)
        try:
            keep_owner(path, descriptor)
            # If the file is locked, a worker that has started together with this one is counting the same kill.
            if not try_lock(descriptor) or not self._sweep(process):
                return
            now = int(clock())
            boot, _, recorded = files.read_at(descriptor, _FILE_BYTES, 0).partition(b"\n")
            earlier = [int(at) for at in recorded.split() if at.isdigit() and boot == boot_id()]
            times = [*(at for at in earlier if 0 <= now - at < RESTART_SECONDS), now][-_KILLS_MAX:]
            content = boot_id() + b"\n" + " ".join(map(str, times)).encode()
            files.write_at(descriptor, content.ljust(_FILE_BYTES), 0)
        finally:
            opened.close(descriptor)
        if len(times) >= RESTARTS_MIN:
            _log.warning(
                "%s: the application on this machine has restarted %d times in %s after a process was killed or "
                "crashed while it ran background work. Check why it exits, in its log and in that of its supervisor. "
                "A memory limit is a common cause. If the supervisor stops it with SIGTERM, handle that signal, for "
                "example with stop_on_sigterm=True.",
                self._caller.name,
                len(times),
                duration_text(RESTART_SECONDS),
            )

    def _sweep(self, process: bytes) -> bool:
        """Remove the unlocked files, and return whether one of them belonged to a killed process."""
        has_killed = False
        for name in os.listdir(self._directory):
            if name.startswith(_SERVING):
                with ignoring(OSError):  # its process may have just stopped
                    found = probe(f"{self._directory}/{name}", remove_if_free=True)
                    # An empty file has yet to be locked. A reloader that calls exec leaves this process's own file.
                    has_killed |= not found.is_held and found.data not in (b"", process)
        return has_killed
