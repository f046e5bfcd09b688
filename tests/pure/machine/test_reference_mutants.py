"""The comparison with the reference model catches bugs in revocation and cached locks, and so does its fuzz target."""

import random

import pytest

from coord._consensus.machine import lock_commands, state_snapshot
from coord._consensus.machine.hold_ttls import HoldTtls
from coord._consensus.machine.lock_table import LockTable
from coord._consensus.machine.state_snapshot import DamagedState
from pure.fuzz import locks
from support.rewrite import Edit, rewritten

MUTANTS = {
    "a revocation ignores the token": Edit(lock_commands, "revoke", "token in (hold.token, hold.alias)", "True"),
    "a revocation hits every reader": Edit(lock_commands, "revoke", "hold.session == holder", "True"),
    "a revocation recalls nothing": Edit(lock_commands, "revoke", "table.recall(lock, now)", "pass"),
    "a revocation removes a TTL": Edit(HoldTtls, "revoke", "if id in self.records", "if False"),
    "a delivery extends a hold": Edit(HoldTtls, "deliver", "min(ttl.ends_at, ", "min(TIME_MAX, "),
    "a revoked hold is renewed": Edit(lock_commands, "_renew", " or table.is_revoked(id, request)", ""),
    "a revoked hold is cached": Edit(lock_commands, "_cache", " or table.is_revoked(id, request)", ""),
    "a recalled hold is cached again": Edit(lock_commands, "_cache", "cache.recall_ends or ", ""),
    "a second recall extends the first": Edit(LockTable, "recall", " and not cache.recall_ends", ""),
    "a recall has no timer": Edit(LockTable, "next_due", ", self._recalls.next()", ""),
    "a restore drops the cache": Edit(state_snapshot, "_read_cache", "state.locks.set_cache(lock, cache)", "pass"),
}


def _fails(data: bytes) -> bool:
    try:
        locks.run(data)
    except AssertionError, DamagedState:
        return True
    return False


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name: str) -> None:
    with rewritten([MUTANTS[name]]):
        data = next(filter(_fails, (random.Random(seed).randbytes(2000) for seed in range(500))), None)
    assert data is not None
    locks.run(data)
