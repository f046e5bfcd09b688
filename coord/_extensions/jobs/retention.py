"""Fits remembered work, which is a finished explicit key or an item's completed single run, into the quotas.

Such a config key is guaranteed for two days. Beyond that, it only borrows room:

- Each write gets a TTL that depends on how much room its job or set already uses. A busy job therefore needs no
  cleanup, and leaves room for workers of older releases, which delete no such keys.
- If a quota is full nevertheless, keys that are older than their guarantee are deleted, whichever job they belong to.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from coord._client.loop import Loop
from coord._client.view import ConfigReader
from coord._consensus.machine.job_selection import SAMPLE
from coord._consensus.machine.limits import RECORD_OVERHEAD_BYTES, Limits
from coord._consensus.machine.quotas import KEYS_PER_JOB, job_quota
from coord._consensus.machine.records import KeyRecord
from coord._consensus.machine.values import encode_value
from coord._consensus.names import items_prefix, job_lock, set_of
from coord._extensions.jobs.cleanup import delete_entries, only_host
from coord._extensions.jobs.records import DAY_SECONDS, KEEP_SECONDS, RECORDS, REMEMBERED_DAYS, RUNNING
from coord._extensions.jobs.selection import count_keys, sample_keys, select_records
from coord._features.calls.caller import Caller, CallerVar
from coord._features.calls.config_writes import Entry, entry_of
from coord._records.job_items import COMPLETED, COMPLETED_MAX, completed_value, read_completed
from coord._records.job_record import RunRecord
from coord._records.update import Put, Update
from coord.errors import AuthenticationError

#: The days for which work is remembered while its job or set uses at most this share of the room that is still free.
#: The quota refuses new records at a share of 1, which a job must not reach if a rollback doubles its records.
_DAYS_BY_SHARE = (REMEMBERED_DAYS, 1 / 8), (7, 1 / 4)
#: A process counts a job's keys again after it has written this share of the quota, or after this many seconds.
_RECOUNT_SHARE, _RECOUNT_SECONDS = 1 / 512, 60.0
_COUNTS_MAX = 10_000
#: The most keys that are deleted before a refused write is tried again.
_FORGOTTEN_MAX = 200
#: Every call of a full job is refused, so a search of all keys that finds nothing is not repeated for this long.
_SEARCH_PAUSE_SECONDS = 60.0
#: Every remembered value contains these bytes, so a search need not decode the others.
_MARK = encode_value("days")


@dataclass(slots=True)
class _Allowance:
    """The result of a count, which is valid for further `writes`, and `until` a time on the loop's clock."""

    days: int
    writes: int
    until: float


@dataclass(slots=True)
class _State:
    #: By the prefix of the keys of a job or set.
    allowances: dict[str, _Allowance] = field(default_factory=dict)
    #: When all keys with the given prefixes may be searched again.
    search_at: dict[tuple[str, ...], float] = field(default_factory=dict)


_STATE: CallerVar[_State] = CallerVar(_State, per_lifetime=True)


class _Owner(NamedTuple):
    """The keys of one job or set that a search has found."""

    #: An estimate of the number of all its keys.
    size: float
    rows: list[tuple[str, KeyRecord]]


class Retention:
    """Applies the rules of this module. The methods block, and `time_left` returns the timeout of each request."""

    def __init__(self, caller: Caller, loop: Loop, time_left: Callable[[], float | None]) -> None:
        self._caller = caller
        self._loop = loop
        self._time_left = time_left

    def limited(self, update: Update) -> Update:
        """Return `update`, with shorter TTLs where it remembers the work of a busy job or set."""
        return update._replace(puts=[self._limited(put) for put in update.puts])

    def _limited(self, put: Put) -> Put:
        if put.ttl is None:
            return put
        if put.key.startswith(COMPLETED):
            days = self._days(put, COMPLETED)
            value = completed_value(read_completed(put.value)[0], days)
            return Put(put.key, value, max(KEEP_SECONDS, days * DAY_SECONDS))
        record = RunRecord(put.value)
        # A running attempt must find its record exactly as it wrote it, or it cannot resume after an outage.
        if not put.key.startswith(RECORDS) or not record.days or record.state == RUNNING:
            return put
        days = self._days(put, RECORDS)
        record = record.updated(days=days) if days else record.without("days")
        return Put(put.key, record.stored, max(record.keep or KEEP_SECONDS, days * DAY_SECONDS))

    def make_room(self, path: str, roots: tuple[str, ...] = (RECORDS, COMPLETED)) -> bool:
        """Delete some keys that are older than their guarantee, and return whether there were any.

        A quota has refused a write of the config key `path`. The keys that count towards it start with one of `roots`.
        """
        with suppress(AuthenticationError):
            return self._forget(path, roots)
        with suppress(AuthenticationError):  # a restricted client may only have access to its own keys
            return path.startswith(roots) and self._forget(path, (_owner_of(path),))
        return False

    def _config(self) -> ConfigReader:
        return self._caller.config_as_of(False, self._time_left())

    def _days(self, put: Put, root: str) -> int:
        """Return the days for which the work in `put` is remembered, or 0 if it only gets the guarantee."""
        allowances, owner = _STATE.get(self._caller).allowances, _owner_of(put.key)
        now = self._loop.clock()
        known = allowances.get(owner)
        if known is None or known.writes <= 0 or now >= known.until:
            if len(allowances) >= _COUNTS_MAX:
                allowances.clear()
            capacity = self._capacity(put, root)
            days = self._count_days(owner, root, capacity)
            known = allowances[owner] = _Allowance(days, int(capacity * _RECOUNT_SHARE), now + _RECOUNT_SECONDS)
        known.writes -= 1
        return known.days

    def _capacity(self, put: Put, root: str) -> int:
        """Return how many keys like that of `put` fit. A client does not know the leader's limits, so use its own."""
        options = self._caller.options
        keys, size = job_quota(Limits(state_bytes=options.max_state_bytes, keys=options.max_keys))
        each = RECORD_OVERHEAD_BYTES + len(put.key.encode()) + len(encode_value(put.value))
        return min(keys, size // each, COMPLETED_MAX if root == COMPLETED else keys)

    def _count_days(self, owner: str, root: str, capacity: int) -> int:
        own = count_keys(self._config(), owner)
        try:
            free = capacity - count_keys(self._config(), root)
        except AuthenticationError:
            free = capacity - own
        days = _days_for(own, free)
        # The prefix of the job "billing" also matches the records of the job "billing/cards".
        if days < REMEMBERED_DAYS and root == RECORDS and (sample := sample_keys(self._config(), owner)):
            days = _days_for(own * sum(_owner_of(key) == owner for key in sample) / len(sample), free)
        return days

    def _forget(self, path: str, prefixes: tuple[str, ...]) -> bool:
        search_at, clock = _STATE.get(self._caller).search_at, self._loop.clock
        old = self._find_old(path, prefixes, whole=False)
        if not old and clock() >= search_at.get(prefixes, -math.inf):
            search_at[prefixes] = clock() + _SEARCH_PAUSE_SECONDS  # also stops other threads from joining the search
            if old := self._find_old(path, prefixes, whole=True):
                search_at.pop(prefixes, None)
        delete_entries(self._caller, old, self._time_left)
        return bool(old)

    def _find_old(self, path: str, prefixes: tuple[str, ...], *, whole: bool) -> list[Entry]:
        """Return the oldest deletable keys of the largest job or set that has any. Search all keys, or a sample."""
        owners = sorted(self._owners(prefixes, whole=whole), key=lambda owner: -owner.size)
        has_many_names = len(owners) * KEYS_PER_JOB >= sum(len(owner.rows) for owner in owners)
        if has_many_names and path.startswith(RECORDS) and not count_keys(self._config(), _owner_of(path)):
            owners.reverse()  # A new job needs a free name, and the smallest job gives one up most easily.
        host = only_host(self._caller)
        for owner in owners:
            if old := list(islice(self._old_keys(owner, host), min(math.ceil(len(owner.rows) / 4), _FORGOTTEN_MAX))):
                return old
        return []

    def _owners(self, prefixes: tuple[str, ...], *, whole: bool) -> Iterator[_Owner]:
        for prefix in prefixes:
            config = self._config()
            rows = config.range(prefix)[1] if whole else select_records(config, prefix, SAMPLE)
            by_owner = defaultdict(list)
            for row in rows:
                by_owner[_owner_of(row[0])].append(row)
            weight = count_keys(self._config(), prefix) / max(len(rows), 1)
            yield from (_Owner(weight * len(own), own) for own in by_owner.values())

    def _old_keys(self, owner: _Owner, host: str | None) -> Iterator[Entry]:
        """Yield the keys that are older than their guarantee, the oldest first. `host` comes from `only_host`."""
        now = self._loop.wall_clock()
        for row in sorted((row for row in owner.rows if _MARK in row[1].value), key=lambda row: row[1].revision):
            entry = entry_of(*row)
            record = RunRecord(entry.value)
            days = read_completed(entry.value)[1] if entry.key.startswith(COMPLETED) else record.days
            keep, elapsed = record.keep or KEEP_SECONDS, now - record.last_change
            # An older release renews a record for `keep` and leaves its `days`, so the TTL alone proves nothing.
            if abs(elapsed) < KEEP_SECONDS:
                return  # the remaining keys were written later
            if not days or abs(elapsed) < keep or (age := self._age(entry, days)) is None:
                continue
            # TTLs can pause while the only member is stopped, so its clock counts too. See `cleanup`.
            if age < keep and not (record.is_dict and record.is_written_on(host) and elapsed >= keep):
                return
            yield entry

    def _age(self, entry: Entry, days: int) -> float | None:
        """Return how many seconds of a TTL of `days` have passed, which no wrong clock can change. None without a TTL.

        A key that has been rewritten or deleted since it was listed counts as old. Its deletion requires the listed
        revision, and so does nothing.
        """
        caller = self._caller
        stored = caller.config_as_of(True, self._time_left()).get(entry.key)  # etcd lists keys without their TTLs
        if stored is None or stored.revision != entry.revision:
            return math.inf
        # A client that has just started does not know the cluster time yet, but the answer about a lock includes it.
        now = caller.view.group_time() or caller.view.lock(job_lock(_name_of(entry.key)), self._time_left()).time
        expires = entry_of(entry.key, stored, now).expires
        return None if expires is None else days * DAY_SECONDS - expires


def _days_for(own: float, free: int) -> int:
    return next((days for days, share in _DAYS_BY_SHARE if own <= share * max(free, 0)), 0)


def _name_of(path: str) -> str:
    """Return the job of a record, or the set of an item's completed runs."""
    if path.startswith(COMPLETED):
        return set_of(path.removeprefix(COMPLETED))
    return path.removeprefix(RECORDS).rpartition("/")[0]


def _owner_of(path: str) -> str:
    """Return the prefix that `path` shares with the other keys of its job or set."""
    return COMPLETED + items_prefix(_name_of(path)) if path.startswith(COMPLETED) else f"{RECORDS}{_name_of(path)}/"
