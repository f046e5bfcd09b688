"""`~` in data directories and socket paths means the home directory, whatever the working directory is."""

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import coord
from support.command_line import output
from support.node_fixtures import Nodes
from support.waiting import MAX_WAIT

MEMBERS = {"Node": coord.Node, "process": partial(coord.Node, mode="process"), "open": coord.open}


@pytest.fixture(autouse=True)
def home(nodes: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(nodes.directory))
    monkeypatch.chdir(tmp_path)
    return nodes.directory


@pytest.mark.parametrize("make", MEMBERS.values(), ids=MEMBERS)
def test_the_data_goes_to_the_home_directory(make: Callable[..., Any], home: Path) -> None:
    with make(data_dir="~/data", registry=None) as member:
        member.config.put("key", 1, timeout=MAX_WAIT)
    assert (home / "data" / "identity").exists()
    assert not os.listdir()
    assert str(home / "data") in output("recover", "--dry-run", COORD_DATA_DIR="~/data")


@pytest.mark.parametrize("make", MEMBERS.values(), ids=MEMBERS)
def test_a_group_under_a_literal_tilde_is_refused(make: Callable[..., Any], home: Path) -> None:
    coord.Node(data_dir="./~/data", registry=None).start().stop()
    with pytest.raises(coord.ConfigurationError, match="already holds data"):
        make(data_dir="~/data", registry=None)
    assert not (home / "data").exists()


def test_socket_paths(nodes: Nodes, home: Path) -> None:
    nodes.peers = {name: f"ipc://~/{name}.sock" for name in "ab"}
    _, b = nodes.start("a", "b")
    with coord.connect("ipc://~/a.sock", timeout=MAX_WAIT) as client:
        client.config.put("key", 1, timeout=MAX_WAIT)
    assert b.config.get("key", linearizable=True, timeout=MAX_WAIT) == 1
    assert (home / "a.sock").exists()
