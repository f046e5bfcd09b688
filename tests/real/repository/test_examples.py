"""Every example runs without arguments and prints the expected output."""

import os
import re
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
    # paxos/test_processes.py runs this example with a PostgreSQL server.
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
        "why: held by 'node-PID'",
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
        "a worker is killed",
        "2 workers own 6, 6 items; 4 moved",
        "a new worker joins",
        "3 workers own 4, 4, 4 items; 4 moved",
    ],
    "semaphore": [
        "never more than 2 at a time: True",
        "none is free: held by 'node-PID', 'node-PID'",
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
#: These need `coord.Node` or a test group, as their docstrings explain.
OTHER_ENTRY_POINTS = {"register", "test_with_coord", "three_members", "three_phase"}
FROM_ENV = [name for name in EXPECTED if name not in OTHER_ENTRY_POINTS]


def run_example(name: str, directory: Path) -> str:
    """Return the example's output, without the process IDs in names. It must succeed without warnings."""
    environment = {
        **{key: value for key, value in os.environ.items() if not key.startswith("COORD_")},
        "COORD_NAME": "node",
        "COORD_SINGLE_MACHINE": "1",
        "PYTHONPATH": str(Path(coord.__file__).parent.parent),
        "PYTHONWARNINGS": "error",
    }
    done = run_forked(EXAMPLES / f"{name}.py", env=environment, cwd=directory)
    assert done.returncode == 0 and not without_load_warnings(done.stderr), (
        f"{name} ended with {done.returncode}:\n{done.stderr}"
    )
    return re.sub(r"node-\d+", "node-PID", done.stdout)


def test_the_index_lists_every_example_once() -> None:
    index = (EXAMPLES / "README.md").read_text(encoding="utf-8")
    listed = re.findall(r"\]\(([^)/]+)\)", index)
    assert sorted(listed) == sorted({path.relative_to(EXAMPLES).parts[0] for path in EXAMPLES.rglob("*.py")})
    assert [target for target in re.findall(r"\]\(([^)#]+)", index) if not (EXAMPLES / target).exists()] == []


def test_every_example_is_tested() -> None:
    assert {path.stem for path in EXAMPLES.glob("*.py")} == EXPECTED.keys()


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.slow if name in SLOW else ()) for name in EXPECTED]
)
def test_an_example(name: str, tmp_path: Path) -> None:
    printed = run_example(name, tmp_path)
    position = 0
    for text in EXPECTED[name]:
        position = printed.find(text, position)
        assert position >= 0, f"{text!r} is missing, or too early, in: {printed}"
    created = {"shared"} if name in FROM_ENV else set()
    if name.startswith("transaction"):
        created.add("example.db")
    assert {path.name for path in tmp_path.iterdir()} == created


@pytest.mark.parametrize("name", FROM_ENV)
def test_a_copy_of_an_example_shares_its_group_with_other_processes(name: str) -> None:
    code = (EXAMPLES / f"{name}.py").read_text(encoding="utf-8")
    assert 'coord.from_env(data_dir="shared"' in code
    assert not re.search(r"tempfile|coord\.(Node|open|testing)", code)


@pytest.mark.slow
@pytest.mark.parametrize("name", FROM_ENV)
def test_an_example_runs_on_the_data_of_its_earlier_run(name: str, tmp_path: Path) -> None:
    for _ in range(2):
        run_example(name, tmp_path)
