"""`coordinator.party(...)`: a named set of live processes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import lru_cache, partial
from operator import methodcaller
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, unquote

from coord._client.watches import PUT, Event, Watch
from coord._concurrency.threads import copy_error
from coord._consensus.machine import commands
from coord._consensus.machine.records import KeyChange, KeyRecord
from coord._consensus.machine.values import Value, decode_value, encode_value
from coord._extensions.recipes.reconciler import Command, Reconciler
from coord._features.calls.caller import Caller, CallerVar, HasCaller, caller_of
from coord._features.config import reads
from coord._features.config.watching import WatchOptions, await_current_keys, watch_keys
from coord._features.usage.arguments import NAME_BYTES_MAX, check_name
from coord._features.usage.callbacks import check_ignored, check_sync
from coord.errors import ConfigurationError, CoordError, OutcomeUnknown

if TYPE_CHECKING:
    from coord._client.loop import Loop
    from coord._client.view import ConfigReader


class _PartyMembership(Reconciler):
    """This coordinator's membership in one party. All of the coordinator's handles on the party share it.

    The membership stays in `_MEMBERSHIPS` until the last handle has left and the key has been deleted.
    """

    def __init__(self, caller: Caller, key: str) -> None:
        super().__init__(caller, key)
        self._key = key
        #: The handles that have joined, in that order, and their values.
        self.claims: dict[Party, bytes] = {}
        #: The stored key matches the claims.
        self._settled = False
        #: The claims come from the parent of this forked child. The parent may still have the key.
        self._inherited = False
        caller.register(self)

    def inherit(self, party: Party, value: bytes) -> None:
        """Rejoin the party in a forked child. `party` is a handle that joined before the fork."""
        self.claims[party], self._inherited = value, True
        self._caller.when_started(self._wake, f"party {party.name!r}")

    def _ends_at_stop(self) -> bool:
        return bool(self.claims)

    def _carry_over(self, forked: bool) -> None:
        claims, self.claims = self.claims, {}
        if forked:
            for party, value in claims.items():
                party._get_membership().inherit(party, value)

    def join(self, loop: Loop, party: Party, value: bytes, deadline: float) -> bool | None:
        """Join on behalf of the handle `party`. On timeout, withdraw the attempt and return False.

        Returns None if this membership has just ended, in which case the caller needs a new one.
        """
        is_new, joined = party not in self.claims or self._inherited, False
        refusal: CoordError | None = None

        def is_decided() -> bool:
            # Read while holding the condition. After its release, another handle may join or leave and clear
            # `_settled`.
            nonlocal joined, refusal
            joined, refusal = self._settled and party in self.claims, self._refusal
            return self._settled or refusal is not None

        try:
            with self._condition:
                if not self._is_registered():
                    return None
                self.claims.setdefault(party, value)
                self._settled, self._refusal, self._inherited = False, None, False
            self._wake(loop)
            self._wait(loop, is_decided, deadline)
            if refusal is not None and not joined:
                raise copy_error(refusal)
            return joined
        except BaseException:
            joined = False  # an interrupt may arrive after the group has answered
            raise
        finally:
            if is_new and not joined:
                self._drop(loop, party)

    def leave(self, loop: Loop, party: Party, deadline: float) -> bool:
        """Leave on behalf of the handle `party`. On timeout, return False and finish leaving in the background."""
        self._drop(loop, party)
        return self._wait(loop, lambda: self._settled or bool(self.claims), deadline)

    def _drop(self, loop: Loop, party: Party) -> None:
        with self._condition:
            if self.claims.pop(party, None) is None:
                return
            self._settled = False
        self._wake(loop)

    def _wants_keys(self) -> bool:
        return bool(self.claims)

    def _is_registered(self) -> bool:
        return _MEMBERSHIPS.get(self._caller).get(self._key) is self

    def _plan(self, store: ConfigReader, session: int) -> Command | None:
        if not self._is_registered():
            return None  # a late wake-up must not delete the key of the membership that has replaced this one
        record = store.get(self._key)
        # A record of an older session does not count: it is about to be deleted.
        present = record.value if record is not None and record.session == session else None
        wanted = list(self.claims.values())[-1] if self.claims else None
        self._idle, self._settled = wanted is None, present == wanted
        if self._settled:
            if self._idle:
                del _MEMBERSHIPS.get(self._caller)[self._key]
            return None
        if wanted is None:
            return commands.delete, (self._key,)
        if self._inherited and record is not None and record.session not in (0, session):
            return None  # take the name over when the other process has left
        return commands.put, (self._key, wanted, True)


#: The memberships in parties, by key.
_MEMBERSHIPS: CallerVar[dict[str, _PartyMembership]] = CallerVar(dict, per_lifetime=True)


def prefix_of(name: str) -> str:
    return f"coord/party/{name}/"


class Party:
    """A named set of live processes, for example for service discovery.

    A coordinator that has joined is listed until it leaves, stops or loses its session. It rejoins automatically once
    it has a new session. A `with` statement joins on entry and leaves on exit. An empty party leaves no keys behind.

    Each coordinator is listed under its own name, or under the handle's `member` name, with a value such as an address.
    If several handles of one coordinator join under the same name, the name is listed once, with the value of the
    latest handle, until all of them have left.

    With `coord.from_env` or `coord.open(on_fork="attach")`, a forked child joins under its own name. If the handle has
    a `member` name, the child takes that name over when the process that holds it leaves. After a restart, call `join`
    again.

    Reads are current, and block and fail like those of `ConfigMap`. A dead process stays listed until its session
    expires.
    """

    def __init__(
        self, coordinator: HasCaller | Caller, name: str, value: Value = None, *, member: str | None = None
    ) -> None:
        """Create a handle without sending a request.

        value: the value to publish, which can be any config value.
        member: the name under which this handle joins. Defaults to the coordinator's name.

        Raises ConfigurationError unless each name has 1 to 200 bytes in UTF-8.
        """
        name = check_name(name, "party", NAME_BYTES_MAX)
        if member is not None:
            member = check_name(member, "party member", NAME_BYTES_MAX)
        self.name = name
        self._member = member
        self._caller = caller_of(coordinator)
        self._prefix = prefix_of(name)
        self._value = encode_value(value)

    def join(self, timeout: float | timedelta | None = None) -> None:
        """Join the party, and block until this coordinator is listed.

        On return, the coordinator is listed in its member's copy of the state and in every copy that is at least as
        recent.

        Raises OutcomeUnknown on timeout. The attempt is then withdrawn, but others may see this coordinator until the
        withdrawal reaches the group. Raises Conflict if the key belongs to another session, ConfigurationError if the
        party and member names are too long in combination, and QuotaExceeded at a limit. After an exception, this
        handle has not joined.
        """
        timeout, loop = self._caller.await_group(timeout), self._caller.running_loop()
        loop.check()
        if (size := len(self._key().encode())) > commands.KEY_BYTES_MAX:
            raise ConfigurationError(
                f"The names of party {self.name!r} and its member are too long. After percent-encoding the member's "
                f"name, the config key has {size} bytes, but the limit is {commands.KEY_BYTES_MAX}. Pass a shorter "
                "`member=`."
            )
        deadline = self._caller.deadline(loop, timeout)
        self._caller.require_time(timeout)
        self._caller.await_session(deadline)
        joined = None
        while joined is None:
            joined = self._get_membership().join(loop, self, self._value, deadline)
        if not joined:
            raise self._timeout_error(
                "joined in time. The attempt is being withdrawn, but other processes may briefly see this member."
            )

    def leave(self, timeout: float | timedelta | None = None) -> None:
        """Leave the party. The coordinator stays in the party until all of its handles that joined have left.

        Does nothing if this handle has not joined or the coordinator has stopped. Raises OutcomeUnknown on timeout, in
        which case this coordinator leaves as soon as the group is reachable.
        """
        timeout, loop = self._caller.await_start(timeout), self._caller.running_loop()
        deadline = self._caller.deadline(loop, timeout)
        membership = self._membership()
        try:
            left = membership is None or membership.leave(loop, self, deadline)
        except CoordError:
            # The coordinator has stopped, so it leaves the party with its session.
            return
        if not left:
            raise self._timeout_error("left in time. The member will leave as soon as the group is reachable.")

    @property
    def joined(self) -> bool:
        """Whether this handle has joined and not left. Stays True if the session is lost, because the handle
        rejoins."""
        return self._membership() is not None

    def members(
        self,
        *,
        linearizable: bool = False,
        timeout: float | timedelta | None = None,
        max_age: float | timedelta | None = None,
    ) -> dict[str, Any]:
        """Return a dict of the party members' names and values, sorted by name and read at a single revision.

        See `ConfigMap.get` for the arguments.
        """
        look = partial(members_in, self._prefix)
        return reads.read(self._caller, look, self._prefix, linearizable, timeout, max_age)

    def __contains__(self, member: object) -> bool:
        if not isinstance(member, str):
            return member in self.members()
        key = self._prefix + quote(member, safe="", errors="surrogatepass")
        if len(key.encode()) > commands.KEY_BYTES_MAX:
            return False
        record = reads.read(self._caller, methodcaller("get", key), key)
        return record is not None and bool(record.session)

    def __iter__(self) -> Iterator[str]:
        """Iterate over the names of the party members in sorted order."""
        return iter(self.members())

    def __len__(self) -> int:
        return len(self.members())

    def watch(self, callback: Callable[[dict[str, Any]], object], *, max_age: float | timedelta | None = None) -> Watch:
        """Call `callback(members)` on the callback thread, once now and then whenever the party changes.

        Changes that occur while the callback runs are combined into one call. Exceptions are logged and the watch
        continues. Call `close` on the result to stop. The first call has the current members, unless you pass `max_age`
        (see `ConfigMap.get`).
        """
        check_sync(callback, "party.watch")
        reported: list[tuple[str, bytes]] | None = None
        read_at = -1

        def on_change(event: Event) -> None:
            nonlocal reported, read_at
            # One read of the party covers all earlier events. A read for each would be quadratic when many leave.
            if event.revision <= read_at:
                return
            revision, rows = self._caller.view.config.range(self._prefix)
            present = _present(self._prefix, rows)
            try:
                if reported != present:
                    check_ignored(callback({member: decode_value(value) for member, value in present}), "party.watch")
            finally:
                # Updated after the callback, so that a child forked during the callback gets this event again.
                reported, read_at = present, revision

        options = WatchOptions(self._prefix, initial=False, max_age=max_age)
        await_current_keys(self._caller, options)
        watch = watch_keys(self._caller, options, on_change)
        # An event for the first report, which is due even if the party is empty.
        watch.begin_with(iter([KeyChange(PUT, self._prefix, None, 0, False)]))
        return watch

    def __enter__(self) -> Party:
        self.join()
        return self

    def __exit__(self, *exception: object) -> None:
        try:
            self.leave()
        except OutcomeUnknown:
            if exception[0] is None:
                raise

    def _timeout_error(self, what: str) -> OutcomeUnknown:
        text = f"Member {self._member or self._caller.name!r} of party {self.name!r} has not {what}"
        return OutcomeUnknown(text, leader=self._caller.view.leader())

    def _key(self) -> str:
        # Names of parties may contain slashes, so the last part of the key must not.
        return self._prefix + quote(self._member or self._caller.name, safe="")

    def _get_membership(self) -> _PartyMembership:
        """Return the coordinator's membership for this handle's party and member name, creating it if necessary."""
        key = self._key()
        return _MEMBERSHIPS.get(self._caller).setdefault(key, _PartyMembership(self._caller, key))

    def _membership(self) -> _PartyMembership | None:
        """Return the membership that this handle has joined, or None."""
        membership = _MEMBERSHIPS.get(self._caller).get(self._key())
        return membership if membership is not None and self in membership.claims else None


def members_in(prefix: str, reader: ConfigReader) -> dict[str, Any]:
    """Return the result of `Party.members` for the party whose keys start with `prefix`."""
    return {member: decode_value(value) for member, value in _present(prefix, reader.range(prefix)[1])}


@lru_cache(maxsize=4096)
def _name_of(part: str) -> str:
    """Decode the last part of a member's key. With a colon in the name, this costs more than the rest of a listing."""
    return unquote(part)


def _present(prefix: str, rows: list[tuple[str, KeyRecord]]) -> list[tuple[str, bytes]]:
    parts = [(key[len(prefix) :], record) for key, record in rows]
    # A key with a slash belongs to another party whose name starts with this party's name. A key without a session was
    # written manually.
    return sorted((_name_of(part), record.value) for part, record in parts if "/" not in part and record.session)
