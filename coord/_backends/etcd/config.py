"""Executes config map writes in etcd. Runs on the writer thread.

The client reads the keys and evaluates a write's conditions itself. The etcd transaction then checks that the keys have
not changed in a way that affects the result. `coord._backends.etcd.session` deduplicates retries.
"""

from collections.abc import Sequence
from contextlib import suppress

from coord._backends.etcd import kv
from coord._backends.etcd.gateway import Json
from coord._backends.etcd.layout import ONE_KEY, from_etcd, new_lease, purpose_of, record_of, session_of, to_etcd
from coord._backends.etcd.lock_state import TAKEN, LockState
from coord._backends.etcd.locks import still_exists
from coord._backends.etcd.session import NO_DEADLINE, EtcdSession
from coord._consensus.machine import commands, fields, replies
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.commands import Command
from coord._consensus.machine.replies import Reply
from coord._platform.clock import clock
from coord.errors import Compacted, CoordError, QuotaExceeded, Unsupported

#: Maximum time in seconds spent revoking unused leases. Any that remain expire automatically.
_REVOKE_SECONDS = 0.5

#: The results of a read. Maps each key, or each compare that is not about a single key, to the pairs that were found.
type ReadResults = dict[str | Command, list[kv.Pair]]


def _changes_in(command: Command) -> tuple[Sequence[Command], Sequence[Command]]:
    """Convert a put, delete or transaction to a list of compares and a list of operations."""
    if command[0] == commands.TRANSACTION:
        return command[fields.COMPARES], command[fields.OPERATIONS]
    key, *arguments, expected = command[fields.ARGUMENTS :]
    compares = [] if expected == commands.ANY else [commands.compare_revision(key, expected)]
    return compares, [(command[0], key, *arguments)]


class ConfigWrite:
    """A single write to the config map: a put, a delete or a transaction."""

    def __init__(self, session: EtcdSession, command: Command) -> None:
        self._session, self._layout = session, session.layout
        self._compares, self._operations = _changes_in(command)
        self._puts = [operation for operation in self._operations if operation[0] == commands.PUT]
        self._is_transaction = command[0] == commands.TRANSACTION

    def run(self) -> Reply:
        if (refusal := self._over_quota()) is not None:
            return refusal
        # Most keys have no lease. Assuming so saves a read.
        is_plain = not self._compares and len(self._puts) == len(self._operations)
        seen = {} if is_plain and not any(put[fields.PUT_TTL] for put in self._puts) else self._read()
        retries = self._session.gateway.retries("write to the config map")
        while isinstance(guards := self._evaluate(seen), list):
            leases = {key: self._lease(key, ephemeral, ttl, seen) for _, key, _, ephemeral, ttl in self._puts}
            deleted = [key for kind, key, *_ in self._operations if kind == commands.DELETE and seen[key]]
            writes = [kv.put(self._layout.key(key), to_etcd(value), leases[key]) for _, key, value, _, _ in self._puts]
            writes += [kv.delete(kv.one(self._layout.key(key))) for key in deleted]
            if revision := self._session.commit(guards, writes):
                _revoke_unused(self._session, [pair.lease for key in (*leases, *deleted) for pair in seen.get(key, ())])
                return replies.OK, revision, len(writes)
            _revoke_unused(self._session, list(leases.values()))
            retries.failed()
            seen = self._read()
        return guards

    def _over_quota(self) -> Reply | None:
        options, sizes = self._session.options, [len(put[fields.PUT_VALUE]) for put in self._puts]
        size = sum(sizes) + sum(len(operation[fields.KEY].encode()) for operation in self._operations)
        if self._is_transaction and size > options.max_transaction_bytes:
            return replies.QUOTA, "transaction_bytes", options.max_transaction_bytes
        if max(sizes, default=0) > options.max_value_bytes:
            return replies.QUOTA, "value_bytes", options.max_value_bytes
        return None

    def _read(self) -> ReadResults:
        layout = self._layout
        # Not keys_only, although the values do not matter: etcd 3.7 omits the lease from such a read.
        spans = {key: kv.one(layout.key(key)) for _, key, *_ in self._operations}
        for compare in self._compares:
            if compare[0] == commands.COMPARE_HOLD:
                spans[compare] = kv.under(layout.lock(compare[fields.KEY]) + TAKEN)
            elif compare[0] == commands.COMPARE_EMPTY:
                spans[compare] = {**kv.under(layout.key(compare[fields.KEY])), "limit": 1}
            else:
                spans[compare[fields.KEY]] = kv.one(layout.key(compare[fields.KEY]))
        try:
            return dict(zip(spans, self._session.read(*spans.values())[1], strict=True)) if spans else {}
        except QuotaExceeded:
            # Some gateways limit responses to 4 MiB. The reads need not share a revision, since the commit checks each.
            return {name: self._session.read(span)[1][0] for name, span in spans.items()}

    def _evaluate(self, seen: ReadResults) -> Reply | list[Json]:
        """Evaluate the write's conditions. Return a rejection reply if a condition fails. Otherwise return the
        comparisons that etcd must check, one per key."""
        layout = self._layout
        guards: dict[str | Command, Json] = {}
        for compare in self._compares:
            kind, name = compare[:2]
            if kind == commands.COMPARE_HOLD:
                _, _, holder, request, token = compare
                hold = LockState(layout.lock(name), 0, seen[compare]).holders.get((holder, request))
                if hold is None or hold.token != token:
                    return replies.HOLD_GONE, name
                guards[compare] = still_exists(hold)
            elif kind == commands.COMPARE_EMPTY:
                if seen[compare]:
                    return _conflict(layout.name(seen[compare][0].key), seen[compare])
                guards[compare] = kv.compare(kv.under(layout.key(name)), "VERSION", 0)
            elif _is_satisfied(compare, seen[name]):
                guards[name] = kv.compare(kv.one(layout.key(name)), "MOD", _pair(seen[name]).revision)
            else:
                return _conflict(name, seen[name])
        for kind, key, *_ in self._operations:
            before, span = _pair(seen.get(key, [])), kv.one(layout.key(key))
            if kind == commands.DELETE:
                guards.setdefault(key, kv.compare(span, "CREATE", before.created))
            elif session_of(before) in (0, self._session.id):
                guards.setdefault(key, kv.compare(span, "LEASE", before.lease))
            else:
                return replies.OWNED_BY_OTHER, key, before.lease
        return list(guards.values())

    def _lease(self, key: str, ephemeral: bool, ttl: int, seen: ReadResults) -> int:
        """Return the lease to attach to `key` in a put, or 0 for no lease.

        Overwriting an ephemeral key with a plain put leaves the key attached to its session.
        """
        session = self._session.id if ephemeral else session_of(_pair(seen.get(key, [])))
        if session and ttl:
            raise Unsupported(
                f"{key!r} cannot be ephemeral and have a ttl, because an etcd key has only one lease. Nothing was "
                "changed. Pass either ephemeral=True or ttl=, but not both."
            )
        return _grant(self._session, ttl) if ttl else session


def delete_prefix(session: EtcdSession, prefix: str) -> Reply:
    span = kv.under(session.layout.key(prefix))

    def count(revision: int) -> int:
        request = {**span, "count_only": True, "revision": str(revision)}
        return int(session.gateway.call("kv/range", request, NO_DEADLINE).get("count", 0))

    retries = session.gateway.retries(f"delete the prefix {prefix!r}")
    while (found := count(0)) <= commands.PREFIX_KEYS_MAX:
        if revision := session.commit((), [kv.delete(span)]):
            # Count with a separate read, because the write's response may have been lost.
            with suppress(Compacted):
                found = count(revision - 1)
            return replies.OK, revision, found
        retries.failed()
    return replies.QUOTA, "prefix_keys", commands.PREFIX_KEYS_MAX


def renew(session: EtcdSession, key: str, ttl: int, expected: int) -> Reply:
    """Renew the key's lease. The TTL cannot change, because attaching a different lease would require a write."""
    where = session.layout.key(key)
    retries = session.gateway.retries(f"renew {key!r}")
    while True:
        revision, (found,) = session.read(kv.one(where))
        if not found or expected not in (commands.ANY, found[0].revision):
            return _conflict(key, found)
        (pair,) = found
        if session_of(pair) not in (0, session.id):
            return replies.OWNED_BY_OTHER, key, pair.lease
        if not pair.lease or session_of(pair) or not _has_ttl(session, pair.lease, ttl):
            raise Unsupported(
                f"etcd can renew {key!r} only for the ttl that it was written with. Nothing was changed. To change the "
                "ttl, use compare_and_set(..., ttl=)."
            )
        session.claim()
        if kv.keep_alive(session.gateway, [pair.lease], where, NO_DEADLINE) == pair:
            return replies.OK, revision, 0
        retries.failed()


def _has_ttl(session: EtcdSession, lease: int, ttl: int) -> bool:
    """Return True if `lease` has the duration that etcd would grant for `ttl`, or if the lease no longer exists."""
    granted = kv.lifetime(session.gateway, lease, NO_DEADLINE)[1]
    if granted in (0, _seconds(ttl)):
        return True
    # The only way to learn etcd's minimum TTL is to request a lease.
    trial = session.gateway.call("lease/grant", {"TTL": 1}, NO_DEADLINE)
    return granted == max(_seconds(ttl), int(trial["TTL"]))


def _seconds(ttl: int) -> int:
    return -(-ttl // NANOSECONDS)


def _grant(session: EtcdSession, ttl: int) -> int:
    return kv.grant(session.gateway, new_lease(ONE_KEY), _seconds(ttl), NO_DEADLINE)


def _revoke_unused(session: EtcdSession, leases: list[int]) -> None:
    deadline = clock() + _REVOKE_SECONDS
    with suppress(CoordError):
        for lease in leases:
            if purpose_of(lease) == ONE_KEY:
                kv.revoke(session.gateway, lease, deadline)


def _is_satisfied(compare: Command, found: list[kv.Pair]) -> bool:
    if compare[0] == commands.COMPARE_EXISTS:
        return bool(found)
    if compare[0] == commands.COMPARE_VALUE:
        return bool(found and from_etcd(found[0].value) == compare[fields.EXPECTED])
    assert compare[0] == commands.COMPARE_REVISION, f"Unhandled compare type {compare[0]}."
    return bool(_pair(found).revision == compare[fields.EXPECTED])


def _pair(found: list[kv.Pair]) -> kv.Pair:
    """Return the key-value pair in `found`, or an all-zero pair if the key is missing.

    etcd's comparisons also treat the fields of a missing key as zero.
    """
    return found[0] if found else kv.Pair(b"", b"", 0, 0, 0, 0)


def _conflict(key: str, found: list[kv.Pair]) -> Reply:
    return replies.CONFLICT, key, record_of(found[0])[:6] if found else None
