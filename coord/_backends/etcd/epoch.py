"""The epoch of a group in etcd, which is the prefix of the group's fencing tokens.

The epoch key also stores the id of the cluster in which it was set. A restored backup has older revisions and a
different cluster id, so a client that finds a different id increases the epoch before any lock is granted.
"""

import json
from contextlib import suppress
from typing import NamedTuple

from coord._backends.etcd import kv
from coord._backends.etcd.gateway import Gateway
from coord._backends.etcd.layout import Layout, to_json
from coord._consensus.machine.commands import EPOCH_MAX
from coord._member.epoch import initial_epoch
from coord.errors import IdentityError, QuotaExceeded


class Epoch(NamedTuple):
    number: int
    #: The revision of the epoch key. Every grant checks that it is unchanged.
    revision: int
    #: Whether this client has created the key, and with it the group.
    is_first: bool = False


def raise_epoch(gateway: Gateway, layout: Layout, at_least: int, deadline: float) -> Epoch:
    """Return the group's epoch, after increasing it if necessary.

    The epoch is increased if it is below `at_least`, or if it was written in another etcd cluster.

    Idempotent, so it is safe to retry after Unavailable.
    """
    span = kv.one(layout.epoch)
    retries = gateway.retries("raise the group's epoch", deadline)
    while True:
        (found,) = kv.read(gateway, [span], deadline)[1]
        number, cluster = _read(found[0]) if found else (0, "")
        revision, here = found[0].revision if found else 0, f"{gateway.cluster_id:x}"
        if cluster == here and number >= at_least:
            return Epoch(number, revision)
        # Also use the wall clock, because the same backup may have been restored before.
        number = at_least if cluster == here else max(at_least, number + 1, initial_epoch())
        if number > EPOCH_MAX:
            raise QuotaExceeded(f"Epoch {number} is too large for a token. Nothing was changed. Check the clock.")
        write = kv.put(layout.epoch, to_json({"epoch": number, "cluster": here}))
        answer = gateway.call("kv/txn", kv.txn([kv.compare(span, "MOD", revision)], [write]), deadline)
        if answer.get("succeeded"):
            return Epoch(number, kv.revision_of(answer), is_first=not found)
        retries.failed()


def _read(pair: kv.Pair) -> tuple[int, str]:
    with suppress(ValueError, TypeError, KeyError, RecursionError):
        found = json.loads(pair.value)
        if type(found["epoch"]) is int and 0 < found["epoch"] <= EPOCH_MAX:
            return found["epoch"], str(found["cluster"])
    raise IdentityError(
        f"The etcd key {pair.key!r} does not hold a valid coord epoch. Restore its value. To start an empty group "
        "instead, use another group name."
    )
