"""A client that lists keys page by page sees a single revision, even while the map changes."""

import random
from types import SimpleNamespace
from typing import Any

import pytest

from coord._consensus.machine import commands
from coord._consensus.machine.state_machine import Machine
from coord._member.clients import queries
from support.sample_sizes import seeds


def change(machine: Machine, rng: random.Random, count: int) -> None:
    for _ in range(count):
        index, key = machine.applied_index + 1, f"{rng.choice('aab')}/{rng.randrange(300):03d}"
        made = commands.put(7, index, index - 1, key, b"%d" % index)
        machine.apply(index, 1, 1, made if rng.random() < 0.6 else commands.delete(7, index, index - 1, key))


def test_all_pages_come_from_one_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queries, "ROWS_MAX", 7)
    for seed in seeds(60):
        rng, machine = random.Random(seed), Machine()
        machine.apply(1, 1, 1, commands.open_session(7, "a", 1, 10))
        change(machine, rng, rng.choice([3, 600]))
        prefix, revision = rng.choice(["", "a/", "a/1", "b/2", "c"]), machine.store.revision
        expected = [(key, *record[:6]) for key, record in machine.store.range(prefix)[1]]
        found: list[Any] = []
        left = 1
        replica: Any = SimpleNamespace(machine=machine)
        while left:
            page = queries.page(
                replica, prefix, found[-1][0] if found else "", revision, queries.PAGE_BYTES, values=True
            )
            assert page is not None
            rows, left = page
            found += rows
            # The count of remaining keys may include keys that were created later.
            assert len(rows) == 7 or not left
            assert left >= len(expected) - len(found)
            change(machine, rng, rng.choice([0, 1, 1, 30]))
        assert found == expected
