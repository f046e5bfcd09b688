"""Every example runs without arguments and prints the expected output."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

import coord
from support.checkout import ROOT
from support.fork_server import run_forked
from support.pages import without_load_warnings

EXAMPLES = ROOT / "examples"
#: Text that each example must print, in this order.
EXPECTED = {
    "test_with_coord": ["4 passed"],
    "tenant_schedules": ["the next report for acme is due", "report for globex"],
    "rate_limit": ["12 calls stayed within the limit: True"],
    "traced_job": ["span reports/yearly with work.kind, work.worker, job.due"],
    "config_map": ["db/url is postgres://10.0.0.5/orders", "'max': 10}", "jobs/done is 3", "refused:", "new-checkout"],
    "three_members": ["leads; a wrote through it", "is killed", "with two of three members", "'still here'"],
    "transaction": ["last paid: 1", "another worker died", "(2, 'paid')", "last paid: 2"],
    "transaction_django": ["orders: 1 last: 1"],
    "transaction_sqlalchemy": ["order 2 is not the first", "orders: [1] first: 1"],
    "register": ["ticket 1", "the leader hangs", "ticket 2", "has the job: True", "the map has not answered"],
    # It runs with a PostgreSQL in registers/test_processes.py.
    "three_phase": ["needs psycopg"],
    "watch": [
        "callback: put limits/requests = 100",
        "= 250",
        "iterating: put",
        "iterating: delete",
        "('limits/users', 6)",
    ],
    "lock": [
        "a holder writes: True",
        "meanwhile: None",
        "why: held by 'node'",
        "next holder writes: True",
        "greater: True",
        "paused one writes: False",
        "stands: True",
        "released: False",
        "held: nightly",
        "0.2 s: None",
        "database: second",
    ],
    "nightly": [
        "made the report for",
        "has stopped",
        "made the report for",
        "made the report for 2026-01-01 00:00:00+00:00",
        "the same backfill again: done",
    ],
    "party": [
        "a is here, a parent",
        "b is here, a worker",
        "c is here, a worker",
        "b was killed",
        "b is back",
        "still here: b, c",
        "started 3 times",
    ],
    "shards": [
        "3 workers own 4, 4, 4 items",
        "b is killed",
        "2 workers own 6, 6 items; 4 moved",
        "d joins",
        "3 workers own 4, 4, 4 items; 4 moved",
    ],
    "semaphore": [
        "never more than 2 at a time: True",
        "none is free: held by 'node', 'node'",
        "again 2 are free: True",
        "refused: Cannot acquire lock 'licenses' with permits=3",
    ],
    "workers": [
        "four workers: client, client, client, leader",
        "handled: 1 2 3 4",
        "one of the others takes the lock: True",
        "the one that runs the member is killed",
        "handled: 5 6 7",
        "three workers: client, client, leader",
        "the lock is still held: True",
    ],
    "decorators": [
        "reporting on monday; fencing token is there",
        "same time: None",
        "refused: lock 'reports/nightly'",
        "sent, after",
        "the leader: scheduled",
    ],
}
#: These start several interpreters, or import a large framework.
SLOW = {"party", "shards", "test_with_coord", "transaction_django", "transaction_sqlalchemy"}


def test_every_example_is_tested() -> None:
    assert {path.stem for path in EXAMPLES.glob("*.py")} == EXPECTED.keys()


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.slow if name in SLOW else ()) for name in EXPECTED]
)
def test_an_example(name: str, tmp_path: Path) -> None:
    environment = {**os.environ, "PYTHONPATH": str(Path(coord.__file__).parent.parent), "PYTHONWARNINGS": "error"}
    done = run_forked(EXAMPLES / f"{name}.py", env=environment, cwd=tmp_path)
    assert done.returncode == 0 and not without_load_warnings(done.stderr), (
        f"{name} ended with {done.returncode}:\n{done.stderr}"
    )
    position = 0
    for text in EXPECTED[name]:
        position = done.stdout.find(text, position)
        assert position >= 0, f"{text!r} is missing, or too early, in: {done.stdout}"
    assert list(tmp_path.iterdir()) == []
