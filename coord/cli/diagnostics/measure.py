"""Measurements for `coord doctor`: fsync latency, scheduling delay, round trips, and facts about processes and mounts.

Every measurement has a time limit and cleans up after itself. `coord.cli.diagnostics.checks` evaluates the results.
"""

import contextlib
import errno
import os
import re
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from dataclasses import dataclass
from functools import partial

from coord._backends.control.client import ControlClient
from coord._client.view import without_retry_advice
from coord._concurrency.dns import Lookup
from coord._consensus.security.keys import Keys
from coord._consensus.storage.directory import IDENTITY, IGNORED, LOCK
from coord._consensus.storage.files import OsFiles
from coord._entry_points.client import Client
from coord._features.config.config_map import ConfigMap
from coord._host.access import member_may_use
from coord._host.processes import open_files
from coord._platform.clock import clock
from coord._platform.own_threads import new_thread
from coord.errors import CoordError
from coord.transports.address import Address, is_wildcard, look_up, parse_bind

#: Size and number of the test writes. Like a member's log writes, they go to a preallocated file.
_SYNCED_BYTES, _SYNCS = 512, 300
#: Polling intervals, in seconds, for the clock and for a member.
_WAKE_SECONDS, _POLL_SECONDS = 0.01, 0.05
_QUERIES = 10
_HUNG_SECONDS = 20.0


def sync_times(directory: str, seconds: float) -> list[float]:
    """Return the fsync latencies of a series of test writes in `directory`.

    Stops after `seconds`, but makes at least one write. Raises OSError if a write fails or hangs.
    """
    outcome: Future[list[float]] = Future()

    def measure() -> None:
        try:
            outcome.set_result(_time_syncs(directory, seconds))
        except Exception as error:
            outcome.set_exception(error)

    # A sync cannot be interrupted, and an executor's thread would delay the exit.
    new_thread(measure, name="coord-doctor-disk").start()
    if not wait([outcome], seconds + _HUNG_SECONDS).done:
        raise OSError(errno.ETIMEDOUT, f"the disk has not completed a test write within {_HUNG_SECONDS:g} s")
    return outcome.result()


def _time_syncs(directory: str, seconds: float) -> list[float]:
    files = OsFiles()
    # The file needs a name, because some file systems do not sync unlinked files. If this process is killed and leaves
    # the file behind, a member ignores it, because its name starts with the name of the identity file.
    path = f"{directory}/{IDENTITY}.doctor-{os.getpid()}"
    handle = files.create(path, _SYNCED_BYTES * _SYNCS)
    try:
        times: list[float] = []
        end = clock() + seconds
        while len(times) < _SYNCS and (not times or clock() < end):
            before = time.perf_counter()
            files.write(handle, _SYNCED_BYTES * len(times), [os.urandom(_SYNCED_BYTES)])
            files.sync(handle)
            times.append(time.perf_counter() - before)
        return times
    finally:
        files.close(handle)
        files.unlink(path)


def host_lag(seconds: float) -> float:
    """Return the longest scheduling delay of a sleeping thread on this machine."""
    worst, end = 0.0, clock() + seconds
    while (now := clock()) < end:
        time.sleep(_WAKE_SECONDS)
        worst = max(worst, clock() - now - _WAKE_SECONDS)
    return worst


def member_lag(control: Address, seconds: float) -> float:
    """Return the highest loop lag of a running member. Raises CommandError if the member does not respond."""
    worst, end = 0.0, clock() + seconds
    with ControlClient(control) as client:
        while clock() < end:
            worst = max(worst, client.call("status")["loop_lag"])
            time.sleep(_POLL_SECONDS)
    return worst


class ClockRate:
    """Compares the rate of the lease clock with the machine's raw clock, which NTP does not adjust."""

    def __init__(self, raw_clock: Callable[[], float]) -> None:
        self._raw_clock = raw_clock
        self._initial = self._read_clocks()

    def error(self) -> float:
        """Return the lease clock's relative rate error since this object was created. Positive means too fast."""
        corrected, raw = (now - before for now, before in zip(self._read_clocks(), self._initial, strict=True))
        return corrected / raw - 1

    def _read_clocks(self) -> tuple[float, float]:
        """Read both clocks at the same moment.

        The thread may be preempted between the readings, so this uses the fastest of several attempts.
        """
        pairs = []
        for _ in range(10):
            before, corrected, after = self._raw_clock(), clock(), self._raw_clock()
            pairs.append((after - before, corrected, (before + after) / 2))
        return min(pairs)[1:]


# ---------------------------------------------------------------------------------------------------------------------
# Other members.


def hosts_of(addresses: Mapping[str, str], timeout: float) -> dict[str, list[str]]:
    """Resolve each member's address to IP addresses, omitting members that use a Unix socket.

    A member's list is empty if its host name is unknown or is not resolved in time.
    """
    parsed = {name: parse_bind(address) for name, address in addresses.items()}
    lookups = {name: Lookup(partial(look_up, address)) for name, address in parsed.items() if not address.path}
    deadline = clock() + timeout
    return {
        name: [str(target.sockaddr[0]).partition("%")[0] for target in lookup.wait(deadline - clock()) or ()]
        for name, lookup in lookups.items()
    }


@dataclass(frozen=True)
class ProbeResult:
    """The result of querying a member."""

    #: The slowest of several round trips, in seconds; None if the member did not respond.
    round_trip: float | None
    problem: str = ""
    #: The number of the member's group; 0 if it has none yet, or did not answer.
    group_number: int = 0


def probe_members(
    addresses: Mapping[str, str], group: str, keys: Keys | None, timeout: float
) -> dict[str, ProbeResult]:
    """Query all members concurrently, each through its own client."""
    if not addresses:
        return {}
    with ThreadPoolExecutor(len(addresses)) as pool:
        answers = pool.map(lambda name: _probe_member(name, addresses[name], group, keys, timeout), addresses)
        return dict(zip(addresses, answers, strict=True))


def _probe_member(name: str, address: str, group: str, keys: Keys | None, timeout: float) -> ProbeResult:
    if is_wildcard(address):
        return ProbeResult(None, f"its address {address} means every interface. Set its COORD_PEERS or COORD_ADVERTISE")
    client = Client([address], group=group, keys=keys)
    try:
        client.start(timeout)
        times = []
        for _ in range(_QUERIES):
            before = clock()
            ConfigMap(client).revision  # noqa: B018  # reading the property queries the member
            times.append(clock() - before)
        if client.home != name:
            cause = "An unhealthy or refused member passes its clients on. If it is healthy, its address is wrong"
            return ProbeResult(None, f"it was asked at {address}, but {client.home!r} answered instead. {cause}")
        return ProbeResult(max(times), group_number=int(client.status().cluster_id[16:], 16))
    except CoordError as error:
        # This client knows only one address, so it cannot speak for the whole group.
        reason = without_retry_advice(error).replace(f"no member of group {group!r} can be reached: ", "")
        return ProbeResult(None, reason)
    finally:
        client.stop(1.0)


# ---------------------------------------------------------------------------------------------------------------------
# Files and processes, from /proc on Linux.


def write_obstacle(directory: str) -> OSError | None:
    """Return the error that keeps every user from writing to `directory`, as on a read-only file system."""
    if not os.access(directory, os.W_OK):  # which does not give the reason
        try:
            tempfile.TemporaryFile(dir=directory).close()
        except OSError as error:
            return None if error.errno == errno.EACCES else error
    return None


def free_inodes(directory: str) -> int | None:
    """Return how many more files fit on the file system, or None if it has no limit, like Btrfs. Raises OSError."""
    usage = os.statvfs(directory) if hasattr(os, "statvfs") else None
    return usage.f_favail if usage and usage.f_files else None


def unusable_files(directory: str) -> list[str]:
    """Return the names in a data directory for which the member lacks permission. Raises OSError."""
    names = []
    for name in (os.curdir, *sorted(set(os.listdir(directory)).difference(IGNORED))):
        # The member replaces its other files instead of opening them for writing.
        is_written = name in (os.curdir, LOCK) or name.endswith(".lock")
        mode = os.R_OK | os.W_OK if is_written else os.R_OK
        with contextlib.suppress(FileNotFoundError):  # a running member deletes files
            if not member_may_use(directory, name, mode) and os.path.exists(f"{directory}/{name}"):
                names.append(name)
    return names


def descriptors_in_use(pid: int) -> int:
    """Return how many open file descriptors of process `pid` are visible."""
    return len(list(open_files(pid)))


def listens(pid: int, address: Address) -> bool:
    """Return whether process `pid` listens on the port or path of `address`."""
    inodes = set()
    for table in ("unix",) if address.path else ("tcp", "tcp6"):
        for row in read_lines(f"/proc/net/{table}")[1:]:
            cells = row.split()
            if address.path and cells[-1] == address.path:
                inodes.add(int(cells[6]))
            elif not address.path and cells[3] == "0A" and int(cells[1].rpartition(":")[2], 16) == address.port:
                inodes.add(int(cells[9]))
    return any(found.st_ino in inodes for found in open_files(pid))


def descriptors_of(pid: int) -> int | None:
    """Return the file descriptor limit of process `pid`, or None if it is unknown."""
    for line in read_lines(f"/proc/{pid}/limits"):
        if found := re.match(r"Max open files +(\d+)", line):
            return int(found[1])
    return None


def environment_of(pid: int) -> Mapping[str, str]:
    """Return the environment that process `pid` was started with."""
    try:
        with open(f"/proc/{pid}/environ", "rb") as file:
            pairs = [os.fsdecode(part).partition("=") for part in file.read().split(b"\0") if part]
    except OSError:
        return {}
    return {name: value for name, _, value in pairs}


def arguments_of(pid: int) -> Sequence[str]:
    try:
        with open(f"/proc/{pid}/cmdline", "rb") as file:
            return [os.fsdecode(part) for part in file.read().split(b"\0")[:-1]]
    except OSError:
        return []


def has_loaded(pid: int, library: str) -> bool:
    """Return whether process `pid` has loaded an extension module of the Python package `library`."""
    return any(f"/{library}/" in line for line in read_lines(f"/proc/{pid}/maps"))


def file_system_of(path: str, mounts: Sequence[str] | None = None) -> str:
    """Return the type of the file system that contains `path`, such as "ext4", or "" if it is unknown.

    mounts: the lines of /proc/self/mountinfo.
    """
    path, best, found = os.path.realpath(path), "", ""
    for line in read_lines("/proc/self/mountinfo") if mounts is None else mounts:
        before, _, after = line.partition(" - ")
        place = re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), before.split()[4])
        # If several file systems share a mount point, the last one hides the others.
        if len(place) >= len(best) and f"{path}/".startswith(f"{place.rstrip('/')}/"):
            best, found = place, after.split()[0]
    return found


def read_lines(path: str) -> list[str]:
    """Return the lines of a file in /proc, or an empty list if it cannot be read."""
    try:
        with open(path, encoding="utf-8", errors="surrogateescape") as file:
            return file.read().splitlines()
    except OSError:
        return []
