"""The order in which Patronis enter a cluster that has never had a leader.

Patroni relies on the operator to start the node with the primary database first. Otherwise an empty node initializes a
new database, a stopped replica is promoted, and the Patroni of a running replica exits. The operator cannot choose that
order here: the group needs all initial members, so all Patronis reach it at the same moment. Instead, each Patroni
reports what its data directory holds, and waits for the nodes with better data.
"""

import inspect
import logging
import time
from pathlib import Path

from patroni import dcs
from patroni.utils import data_directory_is_empty

import coord
from patroni_coord import joining
from patroni_coord.settings import Settings

_log = logging.getLogger(__name__)
#: What a data directory can hold, and the reports that take precedence over it.
_PRECEDED_BY = {"primary": (), "replica": ("primary",), "empty": ("primary", "replica")}
_REPLICA_FILES = ("standby.signal", "recovery.signal", "recovery.conf")
#: Seconds after which a reachable member without a report counts as a witness. A Patroni reports with its first write.
_WITNESS_AFTER = 10.0
_POLL_INTERVAL, _PROBE_TIMEOUT = 0.5, 2.0


def postgres_directory() -> Path | None:
    """Return `postgresql.data_dir` of the Patroni that is creating its store, or None if it has no such setting."""
    # Patroni passes a store only its own section. Parsing the file again would miss the PATRONI_* variables, which
    # Patroni removes from the environment.
    frame = inspect.currentframe()
    while frame is not None and frame.f_code is not dcs.get_dcs.__code__:
        frame = frame.f_back
    if frame is None:
        raise coord.ConfigurationError("Cannot find Patroni's configuration. Create the store with get_dcs().")
    directory = (frame.f_locals["config"].get("postgresql") or {}).get("data_dir")
    return Path(directory) if directory else None


def _contents(directory: Path) -> str:
    """Classify a data directory. Unrecognized files count as a primary, since they may be a damaged database."""
    if data_directory_is_empty(str(directory)):
        return "empty"
    return "replica" if any((directory / name).exists() for name in _REPLICA_FILES) else "primary"


class StartOrder:
    """Holds back one Patroni. `prefix` is that of its cluster's keys, and `directory` is PostgreSQL's."""

    def __init__(self, handle: coord.Client, settings: Settings, prefix: str, directory: Path) -> None:
        self._handle, self._settings, self._prefix, self._directory = handle, settings, prefix, directory
        # Among the cluster's keys, so that `patronictl remove` deletes the reports too.
        self._reports = f"{prefix}startup/"
        self._reachable_since: dict[str, float] = {}

    def wait(self) -> None:
        """Block until this Patroni may continue. Raises OSError if the data directory is unreadable."""
        logged = None
        while True:
            try:
                reason = self.obstacle()
            except (coord.Unavailable, coord.OutcomeUnknown) as error:
                reason = str(error)
            if reason is None:
                return
            if reason != logged:
                _log.warning("Waiting to start: %s", reason)
                logged = reason
            time.sleep(_POLL_INTERVAL)

    def obstacle(self) -> str | None:
        """Report this node's data if the cluster is new. Return why the node must wait, or None."""
        keys = dict(self._handle.config.items(self._prefix, linearizable=True))
        if f"{self._prefix}leader" in keys or {f"{self._prefix}initialize", f"{self._prefix}config"} <= keys.keys():
            return None
        reports = {key.removeprefix(self._reports): data for key, data in keys.items() if key.startswith(self._reports)}
        own = self._report(reports.pop(self._settings.name, None))
        if own == "primary":
            return None
        for name, data in reports.items():
            if data in _PRECEDED_BY[own]:
                return f"{name} has the data of a {data}, and has not become the leader yet. {self._remedy(name)}"
        return self._unknown_member({self._settings.name, *reports})

    def _report(self, previous: object) -> str:
        contents = _contents(self._directory)
        if (previous, contents) == ("primary", "replica"):
            return "primary"  # Patroni starts a stopped primary as a standby, and was interrupted before the promotion
        if contents != previous:
            self._handle.config.put(self._reports + self._settings.name, contents)
        return contents

    def _unknown_member(self, reported: set[str]) -> str | None:
        """Return a description of a member that may still report a database, or None."""
        # Its keys in another cluster prove nothing: they remain when a node moves to a new scope.
        unknown = [member for member in self._handle.status().members if member.name not in reported]
        now = time.monotonic()  # before the probes, during which a report may arrive unnoticed
        for member in unknown:
            if not joining.answers(self._settings, member, _PROBE_TIMEOUT):
                self._reachable_since.pop(member.name, None)
                return f"member {member.name} is unreachable, and may have a database. {self._remedy(member.name)}"
            self._reachable_since.setdefault(member.name, time.monotonic())
        for member in unknown:
            if now - self._reachable_since[member.name] < _WITNESS_AFTER:
                return (
                    f"member {member.name} has not reported its data. It counts as a witness in {_WITNESS_AFTER:g} s."
                )
        return None

    def _remedy(self, name: str) -> str:
        return f"Check that it runs. To continue without its data: coord put {self._reports}{name} empty -d DIR"
