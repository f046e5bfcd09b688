"""A driver for tooz, OpenStack's coordination library. With this driver, tooz programs need no separate server.

    tooz.coordination.get_coordinator("coord://10.0.0.1:7400", b"worker-1")

The URL names a member of a running group. Its path is the group's name, and defaults to "coord". The query options are
`hosts=HOST:PORT,...` for more members, `key=FILE` and `allowed=FILE` if the group uses CURVE keys, and
`timeout=SECONDS` for startup. Each tooz coordinator is a client of the group, and its session is renewed automatically.

The driver stores these keys in the config map, with all ids percent-encoded:

    tooz/GROUP/             marks that the tooz group exists
    tooz/GROUP/MEMBER       a member's capabilities (ephemeral)
    tooz-leader/GROUP       the id of the group's leader (ephemeral)
    tooz-broken/LOCK        the number of times the lock was broken

Joining a group takes the lock tooz-group/GROUP in shared mode. Deleting a group takes it exclusively, so that no member
can join after the group was found empty.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any
from urllib.parse import quote_from_bytes, unquote_to_bytes

from tooz import ToozError, coordination, locking, utils
from tooz.coordination import CoordinationDriverCachedRunWatchers, CoordinationDriverWithExecutor

from coord._consensus.security.keys import Keys
from coord._durations import in_seconds
from coord._entry_points.client import Client, connect
from coord._features.config.config_map import ABSENT, ConfigMap
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import state_of
from coord._features.locks.lock import Lock
from coord._features.locks.names import fitted_name
from coord.errors import (
    AuthenticationError,
    ClosedError,
    Conflict,
    CoordError,
    IdentityError,
    LockLost,
    LockTimeout,
    NotHeld,
    OutcomeUnknown,
    Unavailable,
)

_START_SECONDS = 10.0


class CoordDriver(CoordinationDriverCachedRunWatchers, CoordinationDriverWithExecutor):  # type: ignore[misc]
    """The driver that `get_coordinator` returns for a "coord://" URL."""

    CHARACTERISTICS = (
        coordination.Characteristics.DISTRIBUTED_ACROSS_THREADS,
        coordination.Characteristics.DISTRIBUTED_ACROSS_PROCESSES,
        coordination.Characteristics.DISTRIBUTED_ACROSS_HOSTS,
        coordination.Characteristics.NON_TIMEOUT_BASED,
        coordination.Characteristics.LINEARIZABLE,
    )

    def __init__(self, member_id: bytes, parsed_url: Any, options: dict[str, Any]) -> None:
        self._own_id = _bytes(member_id)
        super().__init__(self._own_id, parsed_url, options)
        self._url_options = utils.collapse(options)
        hosts = [parsed_url.netloc, *self._url_options.get("hosts", "").split(",")]
        self._addresses = [f"tcp://{host}" for host in hosts if host]
        self._group = parsed_url.path.strip("/") or "coord"
        self._client: Client | None = None
        #: The leader lock that this coordinator holds for each tooz group.
        self._leading: dict[bytes, Hold] = {}

    @property
    def client(self) -> Client:
        """The underlying coord client. Raises ToozError if the driver is not running."""
        if self._client is None:
            raise ToozError("the coordinator is not running")
        return self._client

    @property
    def _config(self) -> ConfigMap:
        return self.client.config

    def _groups_to_leave(self) -> Any:
        """Return the set of groups that tooz leaves in `stop`. Drivers must update it, but it has no public name."""
        return self._joined_groups

    def _election_hooks(self) -> Any:
        """Return the callbacks of `watch_elected_as_leader` by group. tooz has no public API to read them."""
        return self._hooks_elected_leader

    def _start(self) -> None:
        options = self._url_options
        try:
            timeout = float(options.get("timeout", _START_SECONDS))
        except ValueError:
            raise ToozError(f"timeout must be a number of seconds, got {options['timeout']!r}") from None
        with translated():
            keys = Keys.load(options["key"], options.get("allowed")) if "key" in options else None
            self._client = connect(self._addresses, group=self._group, keys=keys, timeout=timeout)

    def _stop(self) -> None:
        client, self._client = self.client, None
        for hold in self._leading.copy().values():
            # The stop would otherwise wait for the thread that ran the election to release its hold.
            state_of(hold).withdraw_or_release()
        self._leading.clear()
        client.stop()

    def heartbeat(self) -> float:
        """Check that the group responds, and return the session TTL. The session itself needs no heartbeats."""
        with translated():
            self._config.get("tooz", linearizable=True)
        return self.client.options.session_ttl

    # -- groups

    def create_group(self, group_id: bytes) -> Any:
        def create() -> None:
            try:
                self._config.compare_and_set(_member_key(group_id), True, revision=ABSENT)
            except Conflict:
                raise coordination.GroupAlreadyExist(group_id) from None

        return self._begin(create)

    def get_groups(self) -> Any:
        def groups() -> list[bytes]:
            keys = self._config.keys("tooz/", linearizable=True)
            return [unquote_to_bytes(key.split("/")[1]) for key in keys if key.endswith("/")]

        return self._begin(groups)

    def delete_group(self, group_id: bytes) -> Any:
        def delete() -> None:
            with self._lock_of(group_id, shared=False) as hold:
                if self._members(group_id):
                    raise coordination.GroupNotEmpty(group_id)
                with self._config.transaction() as change:
                    change.require(hold)
                    change.delete(_member_key(group_id))

        return self._begin(delete)

    # -- members

    def join_group(self, group_id: bytes, capabilities: Any = None) -> Any:
        def join() -> None:
            member = _member_key(group_id, self._own_id)
            with self._lock_of(group_id, shared=True) as hold:
                if self._config.get(_member_key(group_id), linearizable=True) is None:
                    raise coordination.GroupNotCreated(group_id)
                try:
                    with self._config.transaction() as change:
                        change.require(hold)
                        change.require_revision(member, ABSENT)
                        change.put(member, utils.dumps(capabilities), ephemeral=True)
                except Conflict:
                    raise coordination.MemberAlreadyExist(group_id, self._own_id) from None
            self._groups_to_leave().add(group_id)

        return self._begin(join)

    def leave_group(self, group_id: bytes) -> Any:
        def leave() -> None:
            self._groups_to_leave().discard(group_id)
            if not self._config.delete(_member_key(group_id, self._own_id)):
                raise coordination.MemberNotJoined(group_id, self._own_id)

        return self._begin(leave)

    def get_members(self, group_id: bytes) -> Any:
        return self._begin(lambda: set(self._members(group_id)))

    def get_members_with_capabilities(self, group_id: bytes) -> Any:
        return self._begin(lambda: self._members(group_id))

    def get_member_capabilities(self, group_id: bytes, member_id: bytes) -> Any:
        return self._begin(lambda: self._capabilities(group_id, member_id))

    def get_member_info(self, group_id: bytes, member_id: bytes) -> Any:
        return self._begin(lambda: {"capabilities": self._capabilities(group_id, member_id)})

    def update_capabilities(self, group_id: bytes, capabilities: Any) -> Any:
        member = _member_key(group_id, self._own_id)

        def update() -> None:
            while True:
                found = self._config.entry(member, linearizable=True)
                if found is None:
                    raise coordination.MemberNotJoined(group_id, self._own_id)
                with suppress(Conflict):  # another thread has updated it, or left, in between
                    value = utils.dumps(capabilities)
                    self._config.compare_and_set(member, value, revision=found.revision, ephemeral=True)
                    return

        return self._begin(update)

    def _lock_of(self, group_id: bytes, *, shared: bool) -> Lock:
        return self.client.lock(f"tooz-group/{_quoted(group_id)}", shared=shared, fenced=True, timeout=None)

    def _members(self, group_id: bytes) -> dict[bytes, Any]:
        """Return a dict that maps each member id to its capabilities."""
        group = _member_key(group_id)
        found = dict(self._config.items(group, linearizable=True))
        if found.pop(group, None) is None:
            raise coordination.GroupNotCreated(group_id)
        return {unquote_to_bytes(key.removeprefix(group)): utils.loads(value) for key, value in found.items()}

    def _capabilities(self, group_id: bytes, member_id: bytes) -> Any:
        found = self._config.get(_member_key(group_id, member_id), linearizable=True)
        if found is None:
            raise coordination.MemberNotJoined(group_id, member_id)
        return utils.loads(found)

    def _begin[T](self, function: Callable[[], T]) -> Any:
        """Run `function` on the executor that tooz starts and stops for its drivers, which has no public name."""
        return coordination.CoordinatorResult(self._executor.submit(function), translated)

    # -- leaders

    def run_watchers(self, timeout: float | timedelta | None = None) -> list[Any]:
        result: list[Any] = super().run_watchers(in_seconds(timeout))
        self.run_elect_coordinator()
        return result

    def run_elect_coordinator(self) -> None:
        for group_id, hooks in list(self._election_hooks().items()):
            led = self._leading.get(group_id)
            if led is not None and led.held():
                continue
            with translated():
                hold = self.client.lock(f"tooz-leader/{_quoted(group_id)}").acquire(blocking=False)
                if hold is None:
                    continue
                with _released_on_error(hold):
                    self._delete_leader(group_id, hold)  # a put fails if a former leader's session still owns the key
                    with self._config.transaction() as change:
                        change.require(hold)
                        change.put(f"tooz-leader/{_quoted(group_id)}", self._own_id, ephemeral=True)
            self._leading[group_id] = hold
            hooks.run(coordination.LeaderElected(group_id, self._own_id))

    def get_leader(self, group_id: bytes) -> Any:
        return self._begin(lambda: self._config.get(f"tooz-leader/{_quoted(group_id)}", linearizable=True))

    def stand_down_group_leader(self, group_id: bytes) -> bool:
        hold = self._leading.get(group_id)
        if hold is None:
            return False
        if not hold.held():
            state_of(hold).withdraw_or_release()  # its lease could recover, and no other member would be elected
            return False
        with translated():
            self._delete_leader(group_id, hold)
            self._leading.pop(group_id, None)  # only now, so that a failed call can be repeated
            hold.release()
        return True

    def _delete_leader(self, group_id: bytes, hold: Hold) -> None:
        with self._config.transaction() as change:
            change.require(hold)
            change.delete(f"tooz-leader/{_quoted(group_id)}")

    def get_lock(self, name: bytes) -> CoordLock:
        return CoordLock(self, name)


class CoordLock(locking.Lock):  # type: ignore[misc]
    """A tooz lock. It is thread-safe, and can be held several times in shared mode.

    Breaking a lock does not revoke it from its holder. Instead, a new coord lock replaces it. `acquire` therefore
    checks the break count both before and after it takes the lock.
    """

    def __init__(self, driver: CoordDriver, name: bytes) -> None:
        super().__init__(name)
        self._driver = driver
        self._quoted = _quoted(name)
        self._broken_key = f"tooz-broken/{fitted_name(self._quoted)}"
        #: The current holds, each with the lock's break count at the time it was acquired.
        self._holds: list[tuple[Hold, int]] = []

    def acquire(
        self, blocking: bool | float = True, shared: bool = False, timeout: float | timedelta | None = None
    ) -> bool:
        blocking, seconds = utils.convert_blocking(blocking, in_seconds(timeout))
        deadline = float("inf") if seconds is None else time.monotonic() + seconds
        with translated():
            while True:
                broken = self._broken()
                lock = self._driver.client.lock(f"tooz/{broken}/{self._quoted}", shared=shared)
                left = max(0.0, deadline - time.monotonic())
                hold = lock.acquire(timeout=0 if not blocking else -1 if left == float("inf") else left)
                if hold is None:
                    return False
                with _released_on_error(hold):
                    if self._broken() == broken:
                        self._holds.append((hold, broken))
                        return True
                hold.release()

    def release(self) -> bool:
        if not self._holds:
            return False
        hold, broken = self._holds.pop()
        with translated():
            try:
                hold.release()
            except NotHeld, LockLost:
                return False
            return self._broken() == broken

    def is_still_owner(self) -> bool:
        with translated():
            broken = self._broken()
        return any(hold.held() and before == broken for hold, before in self._holds)

    def break_(self) -> bool:
        with translated():
            if not self._driver.client.lock(f"tooz/{self._broken()}/{self._quoted}").locked():
                return False
            self._driver.client.config.update(self._broken_key, lambda times: times + 1, default=0)
            return True

    def _broken(self) -> int:
        """Return the number of times the lock was broken."""
        return int(self._driver.client.config.get(self._broken_key, 0, linearizable=True))


@contextmanager
def translated() -> Iterator[None]:
    """Translate `coord` exceptions into tooz exceptions."""
    try:
        yield
    except (AuthenticationError, ClosedError, IdentityError, Unavailable) as error:
        raise coordination.ToozConnectionError(str(error), cause=error) from error
    except (LockTimeout, OutcomeUnknown) as error:
        raise coordination.OperationTimedOut(str(error), cause=error) from error
    except CoordError as error:
        raise ToozError(str(error), cause=error) from error


@contextmanager
def _released_on_error(hold: Hold) -> Iterator[None]:
    """Release `hold` if the block raises an exception. Otherwise the caller would unknowingly keep the lock."""
    try:
        yield
    except BaseException:
        with suppress(CoordError):
            hold.release()
        raise


def _member_key(group_id: bytes, member_id: bytes = b"") -> str:
    """Return the config key of a member, or of the group itself if `member_id` is empty."""
    return f"tooz/{_quoted(group_id)}/{_quoted(member_id) if member_id else ''}"


def _quoted(name: bytes) -> str:
    return quote_from_bytes(_bytes(name), safe="")


def _bytes(name: bytes | str) -> bytes:
    """Return `name` as bytes, because some programs pass names as strings."""
    return name.encode() if isinstance(name, str) else name
