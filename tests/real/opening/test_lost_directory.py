"""A data directory is deleted or moved while in use, which would let a second process run the same member."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

import coord
from real.opening.fixtures import SMALL, Opener
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until


def test_all_handles_lose_their_locks(directory: Path, opened: Opener) -> None:
    one, other = opened(), opened()
    holds = [one.lock("one's").acquire(), other.lock("other's").acquire()]
    shutil.rmtree(directory / "data")
    until(lambda: not any(hold and hold.held() for hold in holds), "both handles have lost their locks")
    # A new member in that directory forms another group, which the old handles must not mistake for theirs.
    late = opened()
    assert late.lock("one's").acquire()
    for before in (one, other):
        with pytest.raises(coord.StorageError, match="deleted, moved or replaced"):
            before.config.put("x", 1, timeout=MAX_WAIT)


def test_a_node_stops_and_restarts_once_the_directory_is_back(directory: Path) -> None:
    path = directory / "data"
    with coord.Node("a", data_dir=path, options=SMALL, registry=None) as node:
        node.config["x"] = 1
        hold = node.lock("job").acquire()
        os.rename(path, directory / "elsewhere")
        until(lambda: not hold.held(), "the node has lost its lock")
        with pytest.raises(coord.StorageError, match="deleted, moved or replaced"):
            node.config.get("x")
    os.rename(directory / "elsewhere", path)
    with coord.Node("a", data_dir=path, options=SMALL, registry=None) as node:
        assert node.config["x"] == 1


def test_a_group_of_three_continues(directory: Path, opened: Opener) -> None:
    """The group keeps the locks of that machine's processes, which attach to other members."""
    peers = dict(zip("abc", free_addresses(), strict=False))
    here = {name: opened(name, data_dir=directory / name, bind=peers[name], peers=peers) for name in "abc"}
    hold = here["a"].lock("job").acquire(timeout=MAX_WAIT)
    shutil.rmtree(directory / "a")
    until(lambda: here["a"].home not in ("a", None), "the handle attaches to another member")
    here["a"].config.put("x", 1, timeout=MAX_WAIT)
    assert hold.held()
    assert not here["b"].lock("job").acquire(timeout=0)
