"""Builds JSON requests for etcd's key and lease APIs. Also sends the idempotent requests.

In this module, a *span* is a range of keys.
"""

from base64 import b64decode, b64encode
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from coord._backends.etcd.gateway import Gateway, Json, LeaseExists, NoLease
from coord.errors import Compacted, QuotaExceeded

_PAGE_KEYS = 500
_FIELDS = {"MOD": "mod_revision", "CREATE": "create_revision", "VERSION": "version", "LEASE": "lease"}


class Pair(NamedTuple):
    """An etcd key with its value and metadata. In a delete event, `version` is 0."""

    key: bytes
    value: bytes
    revision: int
    created: int
    version: int
    lease: int


def pair_of(found: Json) -> Pair:
    numbers = (int(found.get(field, 0)) for field in _FIELDS.values())
    return Pair(b64decode(found["key"]), b64decode(found.get("value", "")), *numbers)


def pairs_of(answer: Json) -> list[Pair]:
    return [pair_of(found) for found in answer.get("kvs", ())]


def revision_of(answer: Json) -> int:
    return int(answer["header"].get("revision", 0))


def term_of(answer: Json) -> int:
    return int(answer["header"].get("raft_term", 0))


# -- parts of requests


def one(key: bytes) -> Json:
    """Return the span that contains only `key`."""
    return {"key": _text(key)}


def under(prefix: bytes) -> Json:
    """Return the span of all keys that start with `prefix`. The prefix is UTF-8, so its last byte is never 0xff."""
    return {"key": _text(prefix), "range_end": _text(prefix[:-1] + bytes([prefix[-1] + 1]))}


def compare(span: Json, target: str, number: int, result: str = "EQUAL") -> Json:
    """Build a transaction condition that compares one field of every key in `span` with `number`.

    `target` is "MOD", "CREATE", "VERSION" or "LEASE", and `result` is "EQUAL", "LESS" or "GREATER". An empty span is
    treated as one key whose fields are all zero.
    """
    return {**span, "target": target, "result": result, _FIELDS[target]: str(number)}


def put(key: bytes, value: bytes, lease: int = 0) -> Json:
    return {"request_put": {"key": _text(key), "value": _text(value), "lease": str(lease)}}


def delete(span: Json) -> Json:
    return {"request_delete_range": span}


def txn(compares: Sequence[Json], operations: Sequence[Json], otherwise: Sequence[Json] = ()) -> Json:
    """Build a "kv/txn" request. If a comparison fails, etcd reads the key ranges in `otherwise`, and the response has
    no "succeeded" field."""
    return {"compare": compares, "success": operations, "failure": [{"request_range": span} for span in otherwise]}


def ranges_of(answer: Json) -> list[list[Pair]]:
    """Return the results of a transaction's range reads."""
    return [pairs_of(response["response_range"]) for response in answer.get("responses", ())]


def _text(data: bytes) -> str:
    return b64encode(data).decode()


# -- requests; all reads of keys are linearizable


def read(gateway: Gateway, spans: Sequence[Json], deadline: float) -> tuple[int, list[list[Pair]]]:
    """Read all `spans` at one revision. Return that revision and the keys in each span."""
    # A server handles an empty transaction locally, and may return a stale revision.
    assert spans, "A read must include at least one key range, or it is not linearizable."
    answer = gateway.call("kv/txn", txn((), [{"request_range": span} for span in spans]), deadline)
    return revision_of(answer), ranges_of(answer)


def scan(gateway: Gateway, span: Json, deadline: float) -> tuple[int, list[Pair]]:
    """Read a key range of any size at a single revision, using pagination. Return that revision and the keys."""
    found: list[Pair] = []
    revision, limit = 0, _PAGE_KEYS
    retries = gateway.retries("list the keys at a single revision", deadline)
    while True:
        after = one(found[-1].key + b"\0") if found else {}
        try:
            answer = gateway.call("kv/range", {**span, **after, "limit": limit, "revision": str(revision)}, deadline)
        except Compacted:
            retries.failed()
            found, revision = [], 0
        except QuotaExceeded:
            # Some gateways limit responses to 4 MiB.
            if limit == 1:
                raise
            limit = max(1, limit // 8)
        else:
            revision = revision or revision_of(answer)
            found += pairs_of(answer)
            if not answer.get("more"):
                return revision, found


def grant(gateway: Gateway, lease: int, seconds: int, deadline: float) -> int:
    """Create a lease with the id `lease` if it does not exist yet, and return that id.

    The caller chooses the id at random. etcd enforces a minimum TTL, so the lease may last longer than `seconds`.
    """
    with suppress(LeaseExists):
        gateway.call("lease/grant", {"ID": str(lease), "TTL": seconds}, deadline)
    return lease


def revoke(gateway: Gateway, lease: int, deadline: float) -> None:
    with suppress(NoLease):
        gateway.call("lease/revoke", {"ID": str(lease)}, deadline)


def lifetime(gateway: Gateway, lease: int, deadline: float) -> tuple[int, int]:
    """Return a lease's remaining TTL and its granted TTL in whole seconds, or zeros if the lease does not exist."""
    answer = gateway.call("lease/timetolive", {"ID": str(lease)}, deadline)
    granted = int(answer.get("grantedTTL", 0))
    return max(0, min(granted, int(answer.get("TTL", 0)))), granted


def keep_alive(gateway: Gateway, leases: Sequence[int], key: bytes, deadline: float) -> Pair | None:
    """Renew `leases`, then read and return `key`. Return None if the key or any of the leases no longer exists.

    An etcd leader renews leases without a quorum, even if it has been deposed without noticing (etcd issue 15247). A
    renewal therefore counts only if a subsequent linearizable read returns the same term. Any later leader restarts the
    lease's TTL.
    """
    retries = gateway.retries("renew a lease within a single Raft leader term", deadline)
    while True:
        renewals = [gateway.call("lease/keepalive", {"ID": str(lease)}, deadline) for lease in leases]
        answer = gateway.call("kv/range", one(key), deadline)
        if all(term_of(renewal) == term_of(answer) for renewal in renewals):
            alive = all(int(renewal.get("TTL", 0)) > 0 for renewal in renewals)
            return next(iter(pairs_of(answer)), None) if alive else None
        retries.failed()
