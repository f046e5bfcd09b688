"""A tmp cleaner deletes socket files and lock files while the workers of a host run."""

import os
import shutil
import stat
from pathlib import Path

import pytest

import coord
from coord.transports import socket_paths
from real.opening.fixtures import SMALL, Opener
from support.command_line import output
from support.waiting import MAX_WAIT, until


def delete_and_wait(directory: Path) -> None:
    files = list(directory.glob("*.sock*"))
    assert len(files) >= 4
    for file in files:
        file.unlink()
    until(lambda: all(file.exists() for file in files), "the files are back")


def test_workers_and_commands_reach_the_member_again(opened: Opener, directory: Path) -> None:
    first, data = opened(), directory / "data"
    for number in range(2):  # before and after the first command has started the control server
        first.config["k"] = number
        delete_and_wait(data)
        assert opened().config["k"] == number
        assert output("get", "k", "-d", str(data)) == f"{number}\n"


def test_the_directory_for_long_paths_is_created_again(
    opened: Opener, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sockets, data = directory / "sockets", directory / ("d" * 100)
    monkeypatch.setattr(socket_paths, "_USER_DIRECTORY", str(sockets))
    first, second = opened(data_dir=data), opened(data_dir=data)
    first.config["k"] = 1
    files = [sockets / file.name for file in sockets.rename(directory / "deleted").iterdir()]
    until(lambda: all(file.exists() for file in files), "the files are back")
    assert stat.S_IMODE(sockets.stat().st_mode) == 0o700
    sockets.rename(directory / "deleted before a takeover")
    first.stop()
    assert second.config.get("k", linearizable=True) == 1


def test_a_node_listens_again_at_its_ipc_address(directory: Path) -> None:
    address = f"ipc://{directory}/a.sock"
    with coord.Node("a", bind=address, options=SMALL, registry=None) as node:
        node.config["k"] = 1
        (directory / "a.sock").unlink()
        with coord.connect(address, timeout=MAX_WAIT) as client:
            assert client.config["k"] == 1


def test_a_replaced_data_directory_stays_untouched(opened: Opener, directory: Path) -> None:
    first, data = opened(), directory / "data"
    hold = first.lock("job").acquire()
    assert hold is not None
    shutil.rmtree(data.rename(directory / "deleted"))
    data.mkdir()
    os.utime(data, ns=(0, 0))
    until(lambda: not hold.held(), "the member has stopped")
    assert data.stat().st_mtime_ns == 0, "a file was created in the new directory"


def test_the_member_restarts_if_its_directory_lock_is_deleted(opened: Opener, directory: Path) -> None:
    first, lock = opened(), directory / "data" / "LOCK"
    first.config["k"] = 1
    lock.unlink()
    until(lock.exists, "the directory is locked again")
    assert first.config.get("k", linearizable=True) == 1


@pytest.mark.parametrize("entry_point", ["open", "node"])
def test_health_is_not_ready_while_a_socket_cannot_be_created_again(
    opened: Opener, directory: Path, entry_point: str
) -> None:
    path = directory / "data" / "attach.sock" if entry_point == "open" else directory / "a.sock"
    with opened() if entry_point == "open" else coord.Node("a", bind=f"ipc://{path}", registry=None) as here:
        until(lambda: not here.health().why_not_ready(), "ready")
        (directory / "obstacle").touch()
        (directory / "obstacle").replace(path)
        until(lambda: "cannot accept connections" in here.health().why_not_ready(), "not ready")
        assert here.health().why_not_alive() == ""
        path.unlink()
        until(lambda: not here.health().why_not_ready(), "ready again")
