"""The etcd operations of `coord move`: reserve the group's namespace, copy the keys, and open it to clients.

Every write of a config key requires the claim to be unchanged. Writes are therefore idempotent, and have no effect once
the namespace is open or a later attempt has started. `coord.cli.move` orders the steps.
"""

from __future__ import annotations

import json
import math
import secrets
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from coord._backends.control.errors import CommandError
from coord._backends.etcd import kv
from coord._backends.etcd.address import parse
from coord._backends.etcd.epoch import raise_epoch
from coord._backends.etcd.gateway import Gateway, Json, NoLease
from coord._backends.etcd.layout import ONE_KEY, Layout, new_lease, to_etcd, to_json
from coord._platform.clock import clock
from coord.errors import QuotaExceeded

#: The maximum number of keys, and the approximate maximum size, of one request.
_BATCH_KEYS, _BATCH_BYTES = 100, 256 << 10

#: (key, encoded value, expiry time on `clock` or None)
Key = tuple[str, bytes, float | None]


class NamespaceClaim(NamedTuple):
    #: A random id that stays the same across attempts.
    id: str
    #: The cluster id of the old group.
    source: str
    attempt: int
    #: The revision of the claim's key.
    revision: int = 0
    #: Whether the move is complete.
    opened: bool = False

    def encode(self) -> bytes:
        return to_json({"id": self.id, "source": self.source, "attempt": self.attempt})


class EtcdTarget:
    """One group's namespace in etcd. Each request blocks for up to `timeout` seconds, then raises Unavailable."""

    def __init__(self, address: str, group: str, timeout: float) -> None:
        self._gateway, self._layout, self._timeout = Gateway(parse(address)), Layout(group), timeout
        self.address = self._gateway.address.shown
        self._moving = kv.one(self._layout.moving)
        #: Stores the claim once the namespace is open, to distinguish a completed move from a move to another cluster.
        self._moved = self._layout.root + b"moved"

    def close(self) -> None:
        self._gateway.close()

    def read_claim(self) -> NamespaceClaim | None:
        moved, moving = kv.read(self._gateway, [kv.one(self._moved), self._moving], self._deadline())[1]
        if not (moved or moving):
            return None
        (pair,) = moved or moving
        with suppress(ValueError, TypeError, RecursionError):
            claim = NamespaceClaim(**json.loads(pair.value), revision=pair.revision, opened=bool(moved))
            if type(claim.id) is type(claim.source) is str and type(claim.attempt) is int:
                return claim
        raise CommandError(
            f"{pair.key.decode()} in {self.address} was not written by coord move. "
            "Check whether another application uses this key."
        )

    def claim(self, source: str, attempt: int) -> NamespaceClaim:
        """Reserve the namespace, so that clients cannot open sessions in it.

        The namespace must be empty, except for keys that were copied from `source` earlier.
        """
        layout = self._layout
        spans = [self._moving, kv.one(self._moved), *map(kv.under, (layout.config, layout.sessions, layout.locks))]
        put = kv.put(layout.moving, NamespaceClaim(secrets.token_hex(16), source, attempt).encode())
        self._write([kv.compare(span, "VERSION", 0) for span in spans], [put])
        claim = self.read_claim()
        if claim is None or claim.source != source:
            raise CommandError(
                f"{self.address} already has data, clients or another move in progress for group {layout.group!r}. "
                "Nothing was changed. "
                f"Use another etcd cluster, or delete the keys under {layout.root.decode()} if they are not needed."
            )
        return self.reset_claim(claim, source, attempt)

    def reset_claim(self, claim: NamespaceClaim, source: str, attempt: int) -> NamespaceClaim:
        """Cancel earlier attempts, delete the keys that they copied, and return the new claim.

        Nothing is changed if the namespace is already open.

        The claim is kept, because callers that were redirected here must not find an empty group that grants locks.
        """
        retries = self._gateway.retries("replace the claim of an earlier move")
        while claim.attempt < attempt and not claim.opened:
            put = kv.put(self._layout.moving, NamespaceClaim(claim.id, source, attempt).encode())
            if not self._write(self._requiring(claim), [put, kv.delete(kv.under(self._layout.config))]):
                retries.failed()
            claim = self.find(claim.id)
        return claim

    def find(self, id: str) -> NamespaceClaim:
        """Return the namespace's claim. Raises CommandError if there is no claim with this id."""
        claim = self.read_claim()
        if claim is None or claim.id != id:
            raise CommandError(
                f"{self.address} has no record of this group's move. Pass the original --to address, or --undo."
            )
        return claim

    def copy(self, claim: NamespaceClaim, keys: Sequence[Key]) -> bool:
        """Copy the keys. Returns False if another process has opened the namespace, or the move was undone."""
        return all(self._put(claim, keys[start : start + _BATCH_KEYS]) for start in range(0, len(keys), _BATCH_KEYS))

    def _put(self, claim: NamespaceClaim, keys: Sequence[Key]) -> bool:
        if len(keys) == 1 or sum(len(value) for _, value, _ in keys) <= _BATCH_BYTES:
            try:
                puts = [kv.put(self._layout.key(key), to_etcd(value), self._lease(end)) for key, value, end in keys]
                return self._write(self._requiring(claim), puts)
            except (QuotaExceeded, NoLease) as error:
                # Fewer keys may fit etcd's limits, and arrive before their shortest lease has ended.
                if len(keys) == 1:
                    raise CommandError(f"etcd rejected the key {keys[0][0]!r}: {error}") from error
        half = len(keys) // 2
        return self._put(claim, keys[:half]) and self._put(claim, keys[half:])

    def _lease(self, end: float | None) -> int:
        if end is None:
            return 0
        return kv.grant(self._gateway, new_lease(ONE_KEY), max(1, math.ceil(end - clock())), self._deadline())

    def raise_epoch(self, above: int) -> None:
        raise_epoch(self._gateway, self._layout, above + 1, self._deadline())

    def open(self, claim: NamespaceClaim) -> None:
        """Open the namespace to sessions, unless the claim has changed."""
        self._write(self._requiring(claim), [kv.delete(self._moving), kv.put(self._moved, claim.encode())])

    def _requiring(self, claim: NamespaceClaim) -> list[Json]:
        return [kv.compare(self._moving, "MOD", claim.revision)]

    def _write(self, compares: Sequence[Json], operations: Sequence[Json]) -> bool:
        return bool(self._gateway.call("kv/txn", kv.txn(compares, operations), self._deadline()).get("succeeded"))

    def _deadline(self) -> float:
        return clock() + self._timeout
