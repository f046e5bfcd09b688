"""Patroni's `AbstractDCS` on coord's config map. That class documents the methods.

The leader key has a ttl, and belongs to no session: a session ends with its process, but PostgreSQL outlives a Patroni
that is killed or restarted.
"""

import atexit
import json
import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from patroni import dcs
from patroni.exceptions import DCSError, PatroniFatalException

import coord
from patroni_coord import joining, settings
from patroni_coord.keys import Entries, cluster_fields, value_of
from patroni_coord.start_order import StartOrder, postgres_directory
from patroni_coord.steward import Steward

_log = logging.getLogger(__name__)
#: The shortest timeout of any call, in seconds.
_SHORTEST = 0.25
#: Seconds between two checks of the watch and the group.
_CHECK_EVERY = 2.0
#: Seconds between two attempts to start a missing member.
_REJOIN_EVERY = 10.0
#: Timeout for connecting as a client after a dismissal.
_CONNECT_SECONDS = 10.0


class StoreError(DCSError):
    """The group did not answer. A primary steps down, unless `failsafe_mode` keeps it."""


@contextmanager
def _needed(what: str) -> Iterator[None]:
    """Raise StoreError if the block fails, for calls in which Patroni must distinguish "no" from "no response"."""
    try:
        yield
    except coord.CoordError as error:
        _log.error("could not %s: %s", what, error)
        raise StoreError(f"coord could not {what}: {error}") from error


@contextmanager
def _tried(what: str) -> Iterator[None]:
    """Suppress errors of the block, for calls that return False on failure. The code after the block returns it."""
    with suppress(StoreError), _needed(what), suppress(coord.Conflict):
        yield


@contextmanager
def _fatal() -> Iterator[None]:
    """Make errors of the block fatal, for the steps of Patroni's startup."""
    try:
        yield
    except (coord.CoordError, OSError) as error:
        raise PatroniFatalException(f"coord: {error}") from error


class Store(dcs.AbstractDCS):
    """The store of one Patroni or patronictl process.

    In Patroni, the constructor blocks until the group responds and `StartOrder` lets it continue. It raises
    PatroniFatalException for invalid settings, and if patronictl gets no response.
    """

    def __init__(self, config: dict[str, Any], *mpp: Any) -> None:
        super().__init__(config, *mpp)
        self._ttl = int(config.get("ttl") or 30)
        self._retry_timeout = float(config.get("retry_timeout") or 10)
        #: The `time.monotonic` value until which this Patroni certainly holds the leader key.
        self._leads_until = 0.0
        #: The value and revision of this Patroni's member key.
        self._touched = ("", 0)
        self._watching, self._closed = threading.Event(), threading.Event()
        with _fatal():
            chosen = settings.read(config)
            self.handle = joining.connect(chosen, self._retry_timeout) if self._ctl else joining.enter(chosen)
        atexit.register(self.close)
        steward = Steward(chosen) if chosen.bind and not self._ctl else None
        threading.Thread(target=self._maintain, args=(steward,), name="patroni-coord", daemon=True).start()
        with _fatal():
            if not self._ctl and (directory := postgres_directory()):
                StartOrder(self.handle, chosen, self.client_path(""), directory).wait()
        if steward is not None:
            threading.Thread(target=self._keep_member, args=(chosen,), name="patroni-coord-rejoin", daemon=True).start()

    @property
    def _map(self) -> coord.ConfigMap:
        return self.handle.config

    def close(self) -> None:
        """Stop the member, and leave the keys in place. Patroni has no such call, so this runs at interpreter exit."""
        atexit.unregister(self.close)
        self._closed.set()
        self.handle.stop()

    def _keep_member(self, chosen: settings.Settings) -> None:
        """Replace the handle by one with a member, after a start with a full disk or after a dismissal."""
        # Remembered: after a failed attempt, the group may list a member that nothing runs.
        missing, logged = False, ""
        while not self._closed.wait(_REJOIN_EVERY):
            try:
                if missing := missing or joining.lacks_member(chosen, self.handle):
                    self._rejoin(chosen)
                    missing, logged = False, ""
            except (coord.CoordError, OSError) as error:
                if missing and str(error) != logged:
                    logged = str(error)
                    _log.warning("The member cannot rejoin yet: %s. Retrying every %g s.", error, _REJOIN_EVERY)

    def _rejoin(self, chosen: settings.Settings) -> None:
        # The handle keeps restarting its dismissed member, which would write the old log into the new directory.
        if joining.runs_member(self.handle):
            self._replace_handle(joining.connect(chosen, _CONNECT_SECONDS))
        if not self._closed.is_set():
            handle = joining.rejoin(chosen)
            _log.warning("This Patroni runs its member again.")
            self._replace_handle(handle)

    def _replace_handle(self, handle: coord.Client) -> None:
        previous, self.handle = self.handle, handle
        # Calls in flight must finish: an error from one of them would demote a primary.
        if self._closed.wait(self._retry_timeout):
            handle.stop()  # `close` may have stopped only its predecessor
        previous.stop()

    # -- times

    @property
    def ttl(self) -> int:
        return self._ttl

    def set_ttl(self, ttl: int) -> None:
        if int(ttl) != self._ttl:
            self._ttl = int(ttl)
            self.event.set()  # the keys still have the old ttl, which a new loop_wait may outlast

    def set_retry_timeout(self, retry_timeout: int) -> None:
        self._retry_timeout = float(retry_timeout)

    def _timeout(self) -> float:
        """Return the timeout for the next call, in seconds.

        One iteration of Patroni's loop makes many calls. If each waited for `retry_timeout`, a partitioned primary
        would notice the partition only after its key had expired.
        """
        left = self._leads_until - time.monotonic()
        if left <= 0:
            return self._retry_timeout
        return min(self._retry_timeout, max(_SHORTEST, left - self._retry_timeout / 2))

    # -- reading

    def _load_cluster(self, path: str, loader: Callable[[str], Any]) -> Any:
        with _needed(f"read {path}"):
            return loader(path)

    def _postgresql_cluster_loader(self, path: str) -> Any:
        return self._cluster_of(self._entries(path))

    def _mpp_cluster_loader(self, path: str) -> dict[int, Any]:
        groups: dict[int, dict[str, coord.Entry]] = {}
        for key, entry in self._entries(path).items():
            number, _, rest = key.partition("/")
            if rest and number.isdecimal():
                groups.setdefault(int(number), {})[rest] = entry
        return {number: self._cluster_of(entries) for number, entries in groups.items()}

    def _entries(self, path: str) -> Entries:
        entries = self._map.entries(path, linearizable=True, timeout=self._timeout())
        return {entry.key.removeprefix(path): entry for entry in entries}

    def _cluster_of(self, entries: Entries) -> Any:
        status = dcs.Status.from_node(value_of(entries, "status") or value_of(entries, "optime/leader"))
        return dcs.Cluster(status=status, **cluster_fields(entries))

    # -- the leader key

    def attempt_to_acquire_leader(self) -> bool:
        with _needed("take the leader key"):
            return self._lead(None)

    def _update_leader(self, leader: Any) -> bool:
        with _needed("renew the leader key"):
            revision = leader.version if leader and leader.name == self._name else None
            return self._lead(revision)

    def _lead(self, revision: int | None) -> bool:
        """Renew the leader key that this Patroni held at `revision`, or create it. Return False if another holds it."""
        began, ttl, key = time.monotonic(), self._ttl, self.leader_path
        deadline = began + self._timeout()
        while (left := deadline - time.monotonic()) > 0:
            try:
                if revision is None:
                    self._map.compare_and_set(key, self._name, revision=coord.ABSENT, ttl=ttl, timeout=left)
                else:
                    self._map.renew(key, ttl, revision=revision, timeout=left)
            except coord.Conflict as conflict:
                found = conflict.entry
                if found is not None and found.value != self._name:
                    self._leads_until = 0.0
                    return False
                revision = None if found is None else found.revision
            else:
                self._leads_until = began + ttl
                return True
        raise coord.Unavailable(f"{key} kept changing until the timeout expired. Nothing was written.")

    def take_leader(self) -> bool:
        until = time.monotonic() + self._ttl
        if taken := bool(self._put(self.leader_path, self._name, ttl=self._ttl)):
            self._leads_until = until
        return taken

    def _delete_leader(self, leader: Any = None) -> bool:
        self._leads_until = 0.0
        with _tried("give up the leader key"):
            with self._map.transaction(timeout=self._timeout()) as change:
                change.require_value(self.leader_path, self._name)
                change.delete(self.leader_path)
            return True
        return False

    # -- the other keys

    def touch_member(self, data: dict[str, Any]) -> bool:
        key, value = self.member_path, json.dumps(data, separators=(",", ":"))
        before, revision = self._touched
        # Patroni also calls this while it steps down, and again in each loop iteration, so it must not block for long.
        timeout = min(self._timeout(), self._retry_timeout / 3)
        with _tried(f"write {key}"):
            if value == before:
                with suppress(coord.Conflict):
                    self._map.renew(key, self._ttl, revision=revision, timeout=timeout)
                    return True
            self._touched = value, self._map.put(key, value, ttl=self._ttl, timeout=timeout)
            return True
        return False

    def initialize(self, create_new: bool = True, sysid: str = "") -> bool:
        return bool(self._put(self.initialize_path, sysid, coord.ABSENT if create_new else None))

    def cancel_initialization(self) -> bool:
        return self._delete(self.initialize_path)

    def set_config_value(self, value: str, version: int | None = None) -> bool:
        return bool(self._put(self.config_path, value, version))

    def set_failover_value(self, value: str, version: int | None = None) -> bool:
        return bool(self._put(self.failover_path, value, version))

    def set_history_value(self, value: str) -> bool:
        # The history grows with every promotion, and Patroni takes the cluster's timeline from its last line. If it
        # is too large, the oldest lines must go.
        with _tried(f"write {self.history_path}"):
            while True:
                try:
                    self._map.put(self.history_path, value, timeout=self._timeout())
                    return True
                except coord.QuotaExceeded:
                    if len(lines := json.loads(value)) < 2:
                        raise
                    value = json.dumps(lines[len(lines) // 2 :], separators=(",", ":"))
        return False

    def set_sync_state_value(self, value: str, version: int | None = None) -> int | bool:
        return self._put(self.sync_path, value, version) or False

    def delete_sync_state(self, version: int | None = None) -> bool:
        return self._delete(self.sync_path, version)

    def _write_leader_optime(self, last_lsn: str) -> bool:
        return bool(self._put(self.leader_optime_path, last_lsn))

    def _write_status(self, value: str) -> bool:
        return bool(self._put(self.status_path, value))

    def _write_failsafe(self, value: str) -> bool:
        return bool(self._put(self.failsafe_path, value))

    def delete_cluster(self) -> bool:
        with _tried("delete the cluster's keys"):
            self._map.delete_prefix(self.client_path(""), timeout=self._timeout())
            return True
        return False

    def _put(self, key: str, value: str, revision: int | None = None, ttl: float | None = None) -> int | None:
        """Return the new revision, or None if the key is not at `revision` or the group did not respond."""
        with _tried(f"write {key}"):
            if revision is None:
                return self._map.put(key, value, ttl=ttl, timeout=self._timeout())
            return self._map.compare_and_set(key, value, revision=revision, ttl=ttl, timeout=self._timeout())
        return None

    def _delete(self, key: str, revision: int | None = None) -> bool:
        with _tried(f"delete {key}"):
            self._map.delete(key, revision=revision, timeout=self._timeout())
            return True
        return False

    # -- waking Patroni's loop

    def watch(self, leader_version: int | None, timeout: float) -> bool:
        # A replica waits a little longer, so that the primary's status wakes it and their loops stay in step.
        woken: bool = self.event.wait(timeout + 0.5 if leader_version else timeout)
        self.event.clear()
        return woken

    def _changed(self, event: coord.Event) -> None:
        follows = time.monotonic() >= self._leads_until
        if event.key in (self.leader_path, self.config_path) or (follows and event.key == self.status_path):
            self.event.set()

    def _maintain(self, steward: Steward | None) -> None:
        """Maintain the watch and the group. This has its own thread, because Patroni's loop cannot wait for it."""
        while not self._closed.is_set():
            try:
                if not self._watching.is_set():
                    self._begin_watch()
                if steward is not None:
                    steward.check(self.handle)
            except coord.CoordError as error:
                _log.debug("The check of the group failed, and will be retried: %s", error)
            self._closed.wait(_CHECK_EVERY)

    def _begin_watch(self) -> None:
        self._watching.set()  # before the watch, which may end immediately
        try:
            self._map.watch(
                self.client_path(""), initial=False, callback=self._changed, on_end=lambda _: self._watching.clear()
            )
        except coord.CoordError:
            self._watching.clear()
            raise
        self.event.set()  # for changes that happened while there was no watch
