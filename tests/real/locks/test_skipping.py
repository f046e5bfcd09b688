"""A call that skips a busy lock raises an error if its process cannot ask the group."""

import asyncio

import pytest

import coord
import coord.aio
from coord._backends.control.errors import NO_QUORUM
from coord._features.locks import lock
from coord._lifecycle.lifecycle import Lifecycle
from support.command_line import run_forked
from support.node_group import STEADY


def test_a_start_that_takes_longer_than_the_timeout_raises(tmp_path, monkeypatch):
    here = coord.aio.from_env(data_dir=tmp_path, registry=None)
    monkeypatch.setattr(Lifecycle, "start_on_use", lambda self, seconds: False)

    @here.locked("a", on_busy="skip", timeout=0.01)
    async def work():
        pytest.fail("the function ran")

    for call in (here.sync.locked("a", on_busy="skip", timeout=0.01)(pytest.fail), lambda: asyncio.run(work())):
        with pytest.raises(coord.Unavailable, match="is still starting"):
            call()


def test_once_run_fails_if_a_group_with_a_leader_does_not_answer(tmp_path, monkeypatch):
    with coord.Node("a", data_dir=tmp_path, options=STEADY, registry=None):
        monkeypatch.setattr(lock, "send_acquire", lambda *arguments: ())
        monkeypatch.setattr("coord._backends.control.held_locks._CommandHold._wait_for_outcome", lambda *_: False)
        done = run_forked("once", "run", "report", "monday", "-d", str(tmp_path), "--", "echo", "ran")
    assert (done.returncode, done.stdout) == (NO_QUORUM, "")
    assert "no answer" in done.stderr
