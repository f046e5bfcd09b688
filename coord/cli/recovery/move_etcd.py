"""The etcd operations of `coord move`: reserve the group's namespace, copy the keys, and open it to clients."""

import argparse
import math
from collections.abc import Sequence
from itertools import batched

from coord._backends.control.errors import CommandError
from coord._backends.etcd import kv
from coord._backends.etcd.address import parse
from coord._backends.etcd.epoch import raise_epoch
from coord._backends.etcd.gateway import Gateway, Json, NoLease
from coord._backends.etcd.layout import ONE_KEY, Layout, new_lease, to_etcd
from coord._consensus.machine.move import MoveProgress
from coord._platform.clock import clock
from coord.cli.connection.selection import selected
from coord.cli.recovery.move_target import NamespaceClaim, Target, decode_claim
from coord.errors import QuotaExceeded

#: The maximum number of keys, and the approximate maximum size, of one request.
_BATCH_KEYS, _BATCH_BYTES = 100, 256 << 10
#: Seconds allowed for receiving all keys from the member, which already has them in memory.
_KEYS_SECONDS = 600.0

#: (key, encoded value, expiry time on `clock` or None)
type Key = tuple[str, bytes, float | None]


class EtcdTarget(Target):
    def __init__(self, address: str, group: str, args: argparse.Namespace) -> None:
        self._gateway, self._layout, self._args = Gateway(parse(address)), Layout(group), args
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
        if claim := decode_claim(pair.value, opened=bool(moved), revision=pair.revision):
            return claim
        raise CommandError(
            f"{pair.key.decode()} in {self.address} was not written by coord move. "
            "Check whether another application uses this key."
        )

    def _create(self, claim: NamespaceClaim) -> None:
        layout = self._layout
        spans = [self._moving, kv.one(self._moved), *map(kv.under, (layout.config, layout.sessions, layout.locks))]
        self._write([kv.compare(span, "VERSION", 0) for span in spans], [kv.put(layout.moving, claim.encode())])

    def _supersede(self, old: NamespaceClaim, new: NamespaceClaim) -> None:
        layout = self._layout
        self._write(self._requiring(old), [kv.put(layout.moving, new.encode()), kv.delete(kv.under(layout.config))])

    def _in_use(self) -> str:
        return (
            f"{self.address} already has data, clients or another move in progress for group {self._layout.group!r}. "
            "Nothing was changed. "
            f"Use another etcd cluster, or delete the keys under {self._layout.root.decode()} if they are not needed."
        )

    def copy(self, claim: NamespaceClaim, seen: MoveProgress) -> bool:
        keys = self._keys(seen.time)
        if not all(self._put(claim, some) for some in batched(keys, _BATCH_KEYS)):
            return False
        self.raise_epoch(seen.epoch)
        return True

    def _keys(self, cluster_time: int) -> list[Key]:
        # The cluster time was read before this clock, so no key expires early.
        now, timeout = clock(), self._args.timeout
        with selected(self._args).connect() as client:
            rows = client.stream("move_keys", reply_timeout=timeout + _KEYS_SECONDS, timeout=timeout)
            return [(key, value, now + (end - cluster_time) / 1e9 if end else None) for key, value, end in rows]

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
        self._write(self._requiring(claim), [kv.delete(self._moving), kv.put(self._moved, claim.encode())])

    def _requiring(self, claim: NamespaceClaim) -> list[Json]:
        return [kv.compare(self._moving, "MOD", claim.revision)]

    def _write(self, compares: Sequence[Json], operations: Sequence[Json]) -> bool:
        return bool(self._gateway.call("kv/txn", kv.txn(compares, operations), self._deadline()).get("succeeded"))

    def _deadline(self) -> float:
        return clock() + float(self._args.timeout)
