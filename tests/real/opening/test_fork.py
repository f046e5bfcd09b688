"""A process forks while its member runs. The child raises ForkedError or attaches, and the parent is unaffected."""

import json
from pathlib import Path

import pytest

from real.opening.fork_rounds import ROUNDS
from real.opening.forking import WAYS, expected
from support.fork_server import run_forked

#: The start methods whose children inherit the parent's coordinators.
FORKING = ("os.fork", "fork")


def run(program: str, *arguments: str) -> str:
    done = run_forked(*program.split(), *arguments, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("way", [way if way in FORKING else pytest.param(way, marks=pytest.mark.slow) for way in WAYS])
def test_a_child_attaches_or_raises_as_configured(tmp_path: Path, way: str) -> None:
    forked = way in FORKING
    # A child that inherits nothing behaves the same in every round.
    rounds = ROUNDS if forked else 1
    reported = json.loads(run("-m real.opening.forking", str(tmp_path / "d"), way, str(rounds)))
    each = expected(forked)
    assert reported == {"found": [each] * rounds, "counts": [rounds * (what == "attached") for what in each]}


def test_objects_created_before_the_fork_work_in_the_child(tmp_path: Path) -> None:
    assert run("-m real.opening.inheriting", str(tmp_path / "d")).splitlines() == [
        "config: 1",
        "lock of the parent: None",
        "lock once it is free: True",
        "8 threads at once: [1, 1, 1, 1, 1, 1, 1, 1]",
        "grandchild: 1",
        "grandchild's job: done",
        "leader while the parent lives: parent",
        "leader after the parent: child",
    ]


CACHED = """
import os, sys, coord
from coord._client import lock_cache
lock_cache.IDLE_SECONDS = 300
with coord.open(data_dir=sys.argv[1], on_fork="attach") as here:
    token = here.locked("l", cached=True)(lambda hold: hold.token)
    while (parents := token()) != token():
        pass
    if not os.fork():
        print(token() > parents, flush=True)
        here.stop()
        os._exit(0)
    os.wait()
    print(token() > parents)
"""


def test_a_child_inherits_no_cached_lock(tmp_path: Path) -> None:
    assert run("-c", CACHED, str(tmp_path / "d")).split() == ["True", "True"]
