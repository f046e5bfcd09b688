"""`import`, `put` and `delete` run the stopped member of a single-member group."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
from coord.cli.connection.standby import stand_in
from coord.cli.connection.stopped import read_directory
from coord.cli.connection.takeover import connect_to_application, is_standby
from support.command_line import run_forked
from support.waiting import MAX_WAIT, until


def application(directory):
    return coord.open("web", data_dir=directory, group="shop", registry=None)


@pytest.fixture
def directory(workdir):
    with application(workdir / "d") as here:
        for key, value in {"flags/charging": True, "flags/old": 1, "cache/a": 1, "cache/b": 2}.items():
            here.config[key] = value
    return workdir / "d"


def command(directory, *arguments):
    return run_forked(*map(str, arguments), "-d", str(directory))


def test_the_application_starts_with_the_written_keys(directory, workdir):
    (file := workdir / "flags.json").write_text(json.dumps({"flags/charging": False}))
    writes = (
        ("import", file),
        ("put", "flags/banner", "sale"),
        ("delete", "flags/old"),
        ("delete", "--prefix", "cache/"),
    )
    for arguments in writes:
        done = command(directory, *arguments)
        assert (done.returncode, done.stderr) == (0, "")
    with application(directory) as here:
        assert dict(here.config.items()) == {"flags/banner": "sale", "flags/charging": False}


@pytest.mark.parametrize("exists", [False, True])
def test_a_write_creates_no_group(workdir, exists):
    if exists:
        (workdir / "typo").mkdir()
    assert command(workdir / "typo", "put", "flag", "sale").returncode
    assert [path.name for path in workdir.glob("typo/**")] == ["typo"] * exists


def test_a_write_does_not_run_a_member_of_a_larger_group(workdir):
    peers = {name: f"ipc://{workdir}/{name}.sock" for name in "ab"}
    a, b = (coord.Node(name, bind=peers[name], peers=peers, data_dir=workdir / name, registry=None) for name in peers)
    with a, b:
        a.config.put("flag", "old", timeout=MAX_WAIT)
    done = command(workdir / "a", "put", "flag", "new")
    assert done.returncode and "no member is listening" in done.stderr


def test_a_write_leaves_the_directory_of_a_node_to_that_node(workdir):
    # A script may start `coord node` in the background, and repeat a write until it succeeds.
    with coord.Node(data_dir=workdir / "d", registry=None) as node:
        node.config["flag"] = "old"
    done = command(workdir / "d", "put", "flag", "new")
    assert done.returncode and "no member is listening" in done.stderr


def test_a_write_works_between_a_restore_and_the_first_start(directory, workdir):
    assert command(directory, "snapshot", "save", workdir / "backup").returncode == 0
    assert command(workdir / "new", "snapshot", "restore", workdir / "backup").returncode == 0
    for key in "first", "second":
        assert command(workdir / "new", "put", f"new/{key}", "text").returncode == 0
    with application(workdir / "new") as here:
        assert len(list(here.config.items("new/"))) == 2


def test_a_write_does_not_depend_on_the_member_of_another_command(directory):
    with stand_in(read_directory(str(directory)), MAX_WAIT):
        assert connect_to_application(str(directory), MAX_WAIT) is None
        assert command(directory, "put", "flags/banner", "sale").returncode == 0


def test_concurrent_writes_and_a_starting_worker_all_succeed(directory):
    def put(number):
        return command(directory, "put", f"new/{number}", "text", "--timeout", MAX_WAIT)

    with ThreadPoolExecutor(4) as pool:
        first = stand_in(read_directory(str(directory)), MAX_WAIT)
        writes = [pool.submit(put, number) for number in range(4)]
        with first, application(directory) as here:
            assert [(each.result().returncode, each.result().stderr) for each in writes] == [(0, "")] * 4
            assert len(list(here.config.items("new/"))) == 4
            until(lambda: not is_standby(str(directory)), "the worker runs the member")
