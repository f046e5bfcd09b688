"""Locks in a group whose leader is killed, and after a fork. The rest is in tests/real/conformance."""

import gc
import os
import subprocess
import sys
import threading
import time
import weakref
from pathlib import Path
from unittest import mock

import pytest

import coord
from coord.testing import Group
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


@pytest.mark.parametrize("kill", [False, True])
def test_members_exclude_each_other(kill: bool) -> None:
    with Group() as group:
        group.leader()
        holds: list[coord.Hold] = []
        tokens: list[int] = []
        holders_at_once: list[int] = []
        errors: list[coord.CoordError] = []

        def work(node: coord.Node) -> None:
            lock = node.lock("lock", lock_delay=0)
            for _ in range(10):
                try:
                    with lock as hold:
                        tokens.append(hold.token)
                        holds.append(hold)
                        time.sleep(0.005)  # without a pause, no other thread would run during the hold
                        # A killed member's thread may still be in its block, so only valid holds count.
                        holders_at_once.append(sum(each.held() for each in holds[:]))
                except coord.CoordError as error:
                    errors.append(error)

        threads = [threading.Thread(target=work, args=(group[name],)) for name in "abc"]
        for thread in threads:
            thread.start()
        if kill:
            until(lambda: len(tokens) > 5, "the first holds")
            group.kill(group.leader())
        for thread in threads:
            thread.join(MAX_WAIT)
            assert not thread.is_alive()
        assert max(holders_at_once) == 1
        assert tokens == sorted(set(tokens))
        if kill:
            # The leader was killed between two holds, during a hold, or during a release.
            assert all(isinstance(error, coord.ClosedError | coord.LockLost | coord.OutcomeUnknown) for error in errors)
        else:
            assert (len(tokens), errors) == (30, [])


FORK = Path(__file__).with_name("programs") / "fork_with_lock.py"


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_neither_holds_nor_releases_its_parents_lock() -> None:
    root = str(Path(coord.__file__).parent.parent)
    environment = {**os.environ, "PYTHONPATH": root, "PYTHONWARNINGS": "ignore"}
    done = subprocess.run(
        [sys.executable, FORK], capture_output=True, text=True, env=environment, timeout=60, check=False
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "done\n", "")


def test_a_loss_that_is_reported_after_the_release_is_ignored(alone: coord.Node) -> None:
    """The session may end between the call of `release` and the moment that the loop's thread handles it."""
    reasons: list[str] = []
    hold = alone.lock("lock").acquire()
    assert hold is not None
    hold.on_lost(reasons.append)
    hold.release()
    hold._state.lose("expired")
    assert not hold.lost.is_set()
    with pytest.raises(coord.NotHeld, match="already released"):
        hold.release()
    assert reasons == []


def test_a_hold_stays_alive_until_its_release():
    with coord.Node(options=STEADY, registry=None) as here:
        reference = weakref.ref(here.lock("l").acquire())
        gc.collect()
        assert reference().held()
        reference().release()
        until(lambda: reference() is None, "the released hold is freed")


def test_check_with_min_remaining_uses_a_patched_held():
    with coord.Node(options=STEADY, registry=None) as here:
        hold = here.lock("l").acquire()
        with mock.patch.object(hold, "held", return_value=False), pytest.raises(coord.LockLost):
            hold.check(min_remaining=1)
