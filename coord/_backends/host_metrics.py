"""Warns a worker whose settings for metrics have no effect, because another process runs the member without them.

Each check blocks for several seconds, or until `wake` is set. `wanted` is the member that this process would have run
in the data directory `path`.
"""

from coord._backends.host_member import HostMember
from coord._concurrency.threads import ReentrantEvent
from coord._consensus.storage.holder import recorded_pid
from coord._logs.logs import Log
from coord.metrics import multiprocess_files
from coord.metrics.shared import member_has_port

_log = Log("coord.host")

#: Seconds that a new member gets to publish its metrics. A short script has also ended by then, and needs no warning.
_PUBLISH_SECONDS = 5.0
#: Seconds within which the member's process must update `PROMETHEUS_MULTIPROC_DIR`. It normally does so every second.
_MIRROR_SECONDS = 15


def check_metrics_port(wanted: HostMember, path: str, wake: ReentrantEvent) -> None:
    """Warn if this process has a metrics port, but the member's process, which would have to serve it, has none."""
    metrics = wanted.config.metrics
    if metrics is None or wake.wait(_PUBLISH_SECONDS):
        return
    if member_has_port(path) is False:
        _log.warning(
            "metrics=%r has no effect, because process %s runs the member for data_dir %s without that setting. "
            "The port stays closed until that process ends. Use the same metrics= or COORD_METRICS in every "
            "process that uses the directory.",
            metrics,
            recorded_pid(path) or "?",
            path,
        )


def check_multiprocess_files(wanted: HostMember, path: str, wake: ReentrantEvent) -> None:
    """Warn if the member's process does not write the metrics to this process's `PROMETHEUS_MULTIPROC_DIR`."""
    if wanted.config.registry is None or not multiprocess_files.is_configured():
        return
    node_files = multiprocess_files.NodeFiles(wanted.group, wanted.name)
    before = node_files.update_times()
    # Count the waits instead of reading the clock, so that a suspended machine causes no warning.
    for _ in range(_MIRROR_SECONDS):
        if wake.wait(1.0) or not multiprocess_files.is_configured():
            return
        if node_files.update_times() - before:
            return
    _log.warning(
        "coord's metrics are missing from PROMETHEUS_MULTIPROC_DIR=%s, because process %s runs the member for "
        "data_dir %s and does not write them there. Check that every process that uses data_dir has the same "
        "PROMETHEUS_MULTIPROC_DIR before it imports prometheus_client, and does not pass registry=None.",
        multiprocess_files.directory(),
        recorded_pid(path) or "?",
        path,
    )
