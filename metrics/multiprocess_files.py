"""The files that coord keeps in `PROMETHEUS_MULTIPROC_DIR`, and their expiry.

The files are separate from the application's, so they can be removed without affecting its metrics. They are not
written through prometheus_client's value objects, because those cannot be removed, and reappear as zeros in each forked
child. Expiry depends on modification times instead of process ids, so it covers paused processes and other containers.

Each client and each member's process leaves three files. Processes with the same node name, such as the workers of one
machine, reuse their counter files. Counters expire only if the node's name ends with the process id.

`prometheus_client.mmap_dict` is undocumented. It is imported where it is used, and called with keywords, so that a
change to it only makes the writes fail.
"""

import fnmatch
import glob
import hashlib
import os
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import lru_cache
from pathlib import Path
from typing import Any

from coord._platform import file_locks, files, forks
from coord._platform.descriptors import Descriptors
from coord.metrics.files import STALE_SECONDS

COUNTER_TYPES = ("counter", "histogram", "summary")
#: If several processes run one node, a scrape uses the latest gauges. It tolerates the removal of a "live" file.
_GAUGES = "gauge_livemostrecent"
#: Seconds for which the counters of a dead process remain, so that Prometheus scrapes their final values.
_RETENTION_SECONDS = 600.0
#: The processes of a node with a stable name share at most this many sets of counter files.
_SLOTS_MAX = 64


def is_configured() -> bool:
    """Return whether the environment names a directory, even if prometheus_client has not noticed it."""
    return any(map(os.environ.get, ("PROMETHEUS_MULTIPROC_DIR", "prometheus_multiproc_dir")))


def directory() -> Path:
    return Path(os.environ.get("PROMETHEUS_MULTIPROC_DIR") or os.environ["prometheus_multiproc_dir"])  # noqa: SIM112


def matching(pattern: str) -> list[str]:
    return glob.glob(f"{glob.escape(str(directory()))}/{pattern}")


@lru_cache(maxsize=4096)
def encode_key(family: str, name: str, labels: tuple[str, ...], values: tuple[str, ...], text: str) -> str:
    """Return the key of a series in the files."""
    with forks.importing("prometheus_client.mmap_dict"):
        from prometheus_client.mmap_dict import mmap_key

    return mmap_key(metric_name=family, name=name, labelnames=list(labels), labelvalues=list(values), help_text=text)


class NodeFiles:
    """The files of one node in this process. All methods may raise OSError."""

    def __init__(self, group: str, name: str) -> None:
        digest = hashlib.sha256(repr((group, name)).encode()).hexdigest()[:16]
        self._node_id = f"coord-{digest}"
        self._id = f"{self._node_id}-{os.getpid()}"
        # Later processes continue the counters of a node with a stable name, so those counters never expire.
        self._ends_with_process = name.endswith(f"-{os.getpid()}")

    @contextmanager
    def counters(self, kind: str) -> Iterator[Any]:
        """Open a file for one of `COUNTER_TYPES`, for exclusive use. Only add to its values, which may be shared."""
        if self._ends_with_process:
            (directory() / f"{self._id}.alive").touch()
        else:
            # Reuse files, because merging them later would make a concurrent scrape miss counts or see them twice.
            for slot in range(_SLOTS_MAX):
                path = _path(kind, f"{self._node_id}-slot{slot}")
                with ExitStack() as stack:
                    try:
                        stack.enter_context(_locked(path.with_suffix(".lock")))
                        file = stack.enter_context(_open_counters(path))
                    except BlockingIOError, PermissionError:
                        continue  # another process is writing, or another user owns the file
                    except OSError:
                        break  # the file system may not support locks
                    yield file
                    return
        with _open_counters(_path(kind, self._id)) as file:
            yield file

    def set_gauges(self, gauges: Mapping[str, float]) -> None:
        """Replace all gauges, and postpone their expiry."""
        path = _path(_GAUGES, self._id)
        if not gauges:
            with suppress(FileNotFoundError):
                files.remove(str(path))
            return
        now = time.time()
        with _open(path) if _keys_in(path) == gauges.keys() else _replacement(path) as file:
            for key, number in gauges.items():
                file.write_value(key, value=number, timestamp=now)
        os.utime(path)

    def update_times(self) -> set[float]:
        """Return the modification times of this node's gauge files, including those of other processes."""
        times = set()
        for path in matching(f"{_GAUGES}_{self._node_id}-*.db"):
            with suppress(OSError):
                times.add(os.stat(path).st_mtime)
        return times


def remove_expired() -> None:
    """Remove the series of processes that have stopped updating their files. Skip files that cannot be changed."""
    now = time.time()
    # List the directory only once, because recycled workers leave thousands of counter files.
    names = [name for name in os.listdir(directory()) if name.startswith((_GAUGES, "coord-"))]
    for path in map(directory().joinpath, fnmatch.filter(names, f"{_GAUGES}_coord-*.db")):
        with suppress(OSError):
            if now - path.stat().st_mtime > STALE_SECONDS:
                path.unlink()
    for marker in map(directory().joinpath, fnmatch.filter(names, "coord-*.alive")):
        with suppress(OSError):
            if now - marker.stat().st_mtime > _RETENTION_SECONDS:
                for kind in COUNTER_TYPES:
                    # Leave an empty file, because a concurrent scrape fails if a counter file disappears.
                    _make_empty(_path(kind, marker.stem))
                marker.unlink()


def _path(kind: str, id: str) -> Path:
    return directory() / f"{kind}_{id}.db"


def _open(path: Path, *, read_only: bool = False) -> closing[Any]:
    with forks.importing("prometheus_client.mmap_dict"):
        from prometheus_client.mmap_dict import MmapedDict

    return closing(MmapedDict(str(path), read_mode=read_only))  # type: ignore[no-untyped-call]


def _open_counters(path: Path) -> closing[Any]:
    if not path.exists():
        # `_open` would create the file before its header, and older versions of the collector fail on such a file.
        _make_empty(path)
    return _open(path)


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Create and lock a file. Raises BlockingIOError if it is already locked."""
    descriptors = Descriptors()
    descriptor = descriptors.open(str(path), os.O_RDWR | os.O_CREAT | files.NO_FOLLOW)
    try:
        file_locks.lock(descriptor)
        yield
    finally:
        descriptors.close(descriptor)


def _keys_in(path: Path) -> set[str]:
    with suppress(FileNotFoundError), _open(path, read_only=True) as file:
        return {key for key, *_ in file.read_all_values()}
    return set()


def _make_empty(path: Path) -> None:
    """Atomically put a file without any series at `path`."""
    with _replacement(path):
        pass


@contextmanager
def _replacement(path: Path) -> Iterator[Any]:
    """Yield an empty file, which then replaces `path` atomically."""
    temporary = path.with_suffix(f".{os.urandom(8).hex()}.tmp")
    try:
        with _open(temporary) as file:
            yield file
        files.replace(str(temporary), str(path))
    finally:
        temporary.unlink(missing_ok=True)
