"""etcd's keys and leases in the gateway's JSON: the parts of requests, and requests that are harmless to repeat.

What must not live here: which keys a group has (`coord.etcd.layout`).
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from coord.errors import Compacted, QuotaExceeded
from coord.etcd.gateway import Gateway, Json, LeaseExists, NoLease

_PAGE_KEYS = 500
_FIELDS = {"MOD": "mod_revision", "CREATE": "create_revision", "VERSION": "version", "LEASE": "lease"}


class Pair(NamedTuple):
    """A key of etcd, and what it holds. In the event of a delete, `version` is 0."""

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
    """The span of just this key."""
    return {"key": _text(key)}


def under(prefix: bytes) -> Json:
    """The span of all keys with `prefix`, which is UTF-8, and so does not end with the highest byte."""
    return {"key": _text(prefix), "range_end": _text(prefix[:-1] + bytes([prefix[-1] + 1]))}


def compare(span: Json, target: str, number: int, result: str = "EQUAL") -> Json:
    """The "MOD", "CREATE", "VERSION" or "LEASE" of each key in `span` is "EQUAL" to `number`, "LESS" or "GREATER". An
    empty span counts as one key with zeros."""
    return {**span, "target": target, "result": result, _FIELDS[target]: str(number)}


def put(key: bytes, value: bytes, lease: int = 0) -> Json:
    return {"request_put": {"key": _text(key), "value": _text(value), "lease": str(lease)}}


def delete(span: Json) -> Json:
    return {"request_delete_range": span}


def txn(compares: Sequence[Json], operations: Sequence[Json], otherwise: Sequence[Json] = ()) -> Json:
    """The request for "kv/txn". otherwise: spans to read if a compare fails. The answer has "succeeded" if none did."""
    return {"compare": compares, "success": operations, "failure": [{"request_range": span} for span in otherwise]}


def ranges_of(answer: Json) -> list[list[Pair]]:
    """What a transaction has read."""
    return [pairs_of(response["response_range"]) for response in answer.get("responses", ())]


def _text(data: bytes) -> str:
    return b64encode(data).decode()


# -- requests; all reads of keys are linearizable


def read(gateway: Gateway, spans: Sequence[Json], deadline: float) -> tuple[int, list[list[Pair]]]:
    """A revision, and what each span had then."""
    # A server answers a transaction without operations alone, and its revision may be an old one.
    assert spans, "a read of nothing is not linearizable"
    answer = gateway.ask("kv/txn", txn((), [{"request_range": span} for span in spans]), deadline)
    return revision_of(answer), ranges_of(answer)


def scan(gateway: Gateway, span: Json, deadline: float) -> tuple[int, list[Pair]]:
    """As `read`, for one span of any size, page by page."""
    found: list[Pair] = []
    revision, limit = 0, _PAGE_KEYS
    retries = gateway.retries("list keys at one revision", deadline)
    while True:
        after = one(found[-1].key + b"\0") if found else {}
        try:
            answer = gateway.ask("kv/range", {**span, **after, "limit": limit, "revision": str(revision)}, deadline)
        except Compacted:
            retries.failed()
            found, revision = [], 0
        except QuotaExceeded:
            # Some gateways pass on no more than 4 MiB.
            if limit == 1:
                raise
            limit = max(1, limit // 8)
        else:
            revision = revision or revision_of(answer)
            found += pairs_of(answer)
            if not answer.get("more"):
                return revision, found


def grant(gateway: Gateway, lease: int, seconds: int, deadline: float) -> int:
    """Have a lease with this random id, which is returned. etcd raises `seconds` to its minimum."""
    with suppress(LeaseExists):
        gateway.ask("lease/grant", {"ID": str(lease), "TTL": seconds}, deadline)
    return lease


def revoke(gateway: Gateway, lease: int, deadline: float) -> None:
    with suppress(NoLease):
        gateway.ask("lease/revoke", {"ID": str(lease)}, deadline)


def lifetime(gateway: Gateway, lease: int, deadline: float) -> tuple[int, int]:
    """The whole seconds that a lease has left, and those that it was granted; zeros if it is gone."""
    answer = gateway.ask("lease/timetolive", {"ID": str(lease)}, deadline)
    granted = int(answer.get("grantedTTL", 0))
    return max(0, min(granted, int(answer.get("TTL", 0)))), granted


def keep_alive(gateway: Gateway, leases: Sequence[int], key: bytes, deadline: float) -> Pair | None:
    """Renew `leases`, and return what `key` holds afterwards; None if it or a lease is gone.

    A leader renews without asking a quorum, even if it was deposed and does not know (etcd 15247). So a renewal counts
    only if a linearizable read after it finds the same term; any later leader counts the lease's time anew."""
    retries = gateway.retries("renew a lease within one term", deadline)
    while True:
        renewals = [gateway.ask("lease/keepalive", {"ID": str(lease)}, deadline) for lease in leases]
        answer = gateway.ask("kv/range", one(key), deadline)
        if all(term_of(renewal) == term_of(answer) for renewal in renewals):
            alive = all(int(renewal.get("TTL", 0)) > 0 for renewal in renewals)
            return next(iter(pairs_of(answer)), None) if alive else None
        retries.failed()
