"""Under Django, each call of a callback gets new database connections, and a caller keeps its own."""

from pathlib import Path

import pytest

from support.fork_server import WITH_DJANGO, run_forked
from support.server import environment

pytest.importorskip("django")

PROGRAM = Path(__file__).parent / "programs" / "django_callbacks.py"


def run(scenario, directory):
    done = run_forked(PROGRAM, scenario, cwd=directory, env=environment(), preload=WITH_DJANGO)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("callback", ["watch", "observation", "party", "future", "async_watch", "call", "update"])
def test_a_broken_connection_does_not_reach_the_next_call(tmp_path, callback):
    run(callback, tmp_path)


@pytest.mark.parametrize("function", ["leader", "shard", "async_leader", "async_shard"])
def test_a_broken_connection_does_not_reach_the_code_after_yield(tmp_path, function):
    run(function, tmp_path)


def test_a_callback_on_the_callers_thread_leaves_its_transaction_open(tmp_path):
    run("callers_transaction", tmp_path)
