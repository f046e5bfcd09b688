"""Read-only commands answer from the data directory of a member that is not running."""

import json
import os
import shutil
import socket
import time
from pathlib import Path
from unittest import mock

import pytest

import coord
from coord._consensus.storage import offline
from coord._member.inbox import Inbox
from support.command_line import error_line, run
from support.waiting import until


def crash_image(directory: Path) -> str:
    """Copy the files of a running member, as a kill -9 would leave them."""
    image = f"{directory}-crashed"
    shutil.copytree(directory, image, ignore=shutil.ignore_patterns("*.sock", "*.tmp", "reserve"))
    return image


def start(directory: Path, name: str = "a", **more) -> coord.Node:
    options = coord.Options(wal_segment_bytes=64 << 10, session_ttl=200.0, disk_stall_timeout=300.0, fsync="inline")
    return coord.Node(name, data_dir=directory, options=options, registry=None, **more)


def stale(*arguments: str) -> str:
    done = run(*arguments)
    assert done.returncode == 0, done.stderr
    assert len(done.stderr.splitlines()) == 1 and "this data was read from" in done.stderr
    assert ("may be stale" in done.stderr) == (arguments[0] not in ("get", "ls"))
    return done.stdout


def files_of(directory: Path) -> dict:
    return {path: (path.stat().st_mtime_ns, path.stat().st_size) for path in (directory, *directory.iterdir())}


@pytest.fixture
def directory(workdir: Path) -> Path:
    with start(workdir / "d") as node:
        node.config["k"] = "v"
    return workdir / "d"


def test_a_crashed_member_gives_the_same_answers_as_before_the_crash(workdir: Path) -> None:
    commands = [("get", "last"), ("get", "n", "--json"), ("ls",), ("ls", "--values"), ("once", "ls"), ("session", "ls")]
    commands += [(*command, "-o", "json") for command in commands] + [("members",)]
    with start(workdir / "d") as node:
        node.once("report", key="monday")(lambda: None)()
        node.config.put("n", {"bytes": b"\xff", "list": [1, None]})
        node.config.put("ephemeral", 1, ephemeral=True)
        node.config.put("expiring", 1, ttl=3600)
        with node.lock("held") as hold:
            token = hold.token
            node.config["last"] = "acknowledged"
            image = crash_image(workdir / "d")
            expected = [run(*command, "-d", str(workdir / "d")).stdout for command in commands]
    assert expected[0] == "acknowledged\n"
    assert [stale(*command, "-d", image) for command in commands] == expected
    (lock,) = json.loads(stale("lock", "ls", "-d", image, "-o", "json"))
    assert (lock["name"], lock["holders"][0]["token"]) == ("held", token)
    assert 0 < json.loads(stale("get", "expiring", "-d", image, "-o", "json"))["expires"] <= 3600
    assert json.loads(stale("members", "-d", image, "-o", "json"))[0]["alive"] is False
    assert stale("ls", "e", "-d", str(workdir / "d")) == "expiring\n", "a clean stop deletes ephemeral keys"


def test_a_backup_of_a_crashed_single_member_has_the_last_write(workdir: Path) -> None:
    with start(workdir / "d") as node:
        revision = node.config.put("last", 1)
        image = crash_image(workdir / "d")
    saved = run("snapshot", "save", str(workdir / "backup"), "-d", image, "-o", "json")
    assert json.loads(saved.stdout)["index"] >= revision


def test_a_write_without_a_majority_is_left_out(workdir: Path) -> None:
    peers = {name: f"ipc://{workdir}/{name}.sock" for name in "ab"}
    with (
        start(workdir / "a", "a", bind=peers["a"], peers=peers) as a,
        start(workdir / "b", "b", bind=peers["b"], peers=peers) as b,
    ):
        a.config.put("k", "committed", timeout=60.0)
        b.config.put("other", 1, timeout=60.0)
        leader = a if a.cluster.leader() == "a" else b
        with mock.patch.object(Inbox, "receive"):  # both members drop all messages
            leader.config.put_async("k", "uncommitted")
            until(lambda: any(b"uncommitted" in log.read_bytes() for log in workdir.glob(f"{leader.name}/wal-*")))
            image = crash_image(workdir / leader.name)
    for command in ("get", "k"), ("ls",), ("export",):
        assert "pass --local" in error_line(3, *command, "-d", image)
        assert "may be stale" in run(*command, "--local", "-d", image).stderr
    done = run("get", "k", "--local", "-d", image)
    assert done.stdout == "committed\n" and "ignored because they may be uncommitted" in done.stderr


def test_the_warning_gives_the_age(directory: Path) -> None:
    then = time.time() - 3.5 * 3600
    for path in directory.iterdir():
        os.utime(path, (then, then))
    moment = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(then))
    assert f"last written at {moment} (3 hours ago)" in run("ls", COORD_DATA_DIR=str(directory)).stderr


def test_exit_codes_are_those_of_a_running_member(directory: Path) -> None:
    absent = run("get", "absent", "-d", str(directory))
    assert (absent.returncode, absent.stdout) == (1, "")
    assert "this data was read from" in absent.stderr and "key 'absent' does not exist" in absent.stderr


@pytest.mark.parametrize(
    "command", ["get k --linearizable", "watch", "status", "leader", "job pause mail", "register get k", "txn ls"]
)
def test_commands_that_need_a_running_member_still_fail(directory: Path, command: str) -> None:
    assert "no member is listening" in error_line(1, *command.split(), "-d", str(directory))


def test_a_directory_without_a_group_is_an_error(workdir: Path) -> None:
    peers = {name: f"ipc://{workdir}/{name}.sock" for name in "abc"}
    start(workdir / "unfounded", bind=peers["a"], peers=peers).start().stop()
    for path in (workdir, workdir / "absent", workdir / "unfounded"):
        assert "no member is listening" in error_line(1, "ls", "-d", str(path))
    assert not (workdir / "absent").exists()


def test_damaged_data_is_an_error(directory: Path) -> None:
    for segment in directory.glob("wal-*"):
        segment.write_bytes(b"garbage" * 100)
    assert "is damaged" in error_line(1, "ls", "-d", str(directory))


def test_nothing_is_written(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket.socket, "bind", mock.Mock(side_effect=AssertionError("a socket file is created")))
    before = files_of(directory)
    assert stale("get", "k", "-d", str(directory)) == "v\n"
    assert files_of(directory) == before


def test_a_member_can_start_during_the_read(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The start replaces the log segment that the command is about to read."""
    read, started = offline.OsFiles.read, []

    def start_then_read(files, path, offset, size):
        if "wal-" in path and not started:
            started.append(path)
            with start(directory) as node:
                node.config["k"] = "new"
        return read(files, path, offset, size)

    monkeypatch.setattr(offline.OsFiles, "read", start_then_read)
    assert stale("get", "k", "-d", str(directory)) == "new\n"
    assert not os.path.exists(started[0])
