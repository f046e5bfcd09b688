"""A data directory is deleted or moved while in use, which would let a second process run the same member."""

import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

import coord
from real.opening.fixtures import SMALL, Opener
from support.node_group import QUICK
from support.ports import free_addresses
from support.slow import slow
from support.waiting import MAX_WAIT, until


def test_all_handles_lose_their_locks(directory: Path, opened: Opener) -> None:
    one, other = opened(), opened()
    holds = [one.lock("one's").acquire(), other.lock("other's").acquire()]
    shutil.rmtree(directory / "data")
    until(lambda: not any(hold and hold.held() for hold in holds), "both handles have lost their locks")
    # A new member in that directory forms another group, which the old handles must not mistake for theirs.
    late = opened()
    late.config["x"] = 0
    for before in (one, other):
        with pytest.raises(coord.StorageError, match="deleted, moved or replaced"):
            before.config.put("x", 1, timeout=MAX_WAIT)


def is_gated(here: coord.Coordinator) -> bool:
    """Return whether the group refuses a lock that it has never granted. With `SMALL`, that wait outlasts the test."""
    return here.lock("job").acquire(blocking=False) is None


@pytest.mark.parametrize("how", ["worker", *slow("helper", "Node")])
def test_a_new_group_waits_for_the_holders_of_a_deleted_directory(harness, opened: Opener, how: str) -> None:
    """The old process is paused, so it cannot notice the loss. It has another TMPDIR."""
    host = harness.host("old")
    make = "coord.Node(**settings).start()" if how == "Node" else "coord.open(**settings)"
    settings = {"data_dir": str(host.data_dir), **({"mode": "process"} if how == "helper" else {})}
    options = "coord.Options(session_ttl=300)"
    script = f"import coord; settings = dict({settings}, options={options}); here = {make}"
    old = host.start("-c", f"{script}; print(here.lock('job').acquire().token, flush=True); input()")
    old.read()
    old.pause()
    host.data_dir.rename(host.directory / "deleted")
    new = opened(data_dir=host.data_dir, options=QUICK)
    new.config["works"] = True
    assert is_gated(new)


def test_the_wait_covers_a_worker_that_has_outlived_its_member(directory: Path, opened: Opener) -> None:
    one, other = opened(), opened()
    other.lock("job").acquire()
    os.rename(directory / "data", directory / "deleted")
    one.stop(0.0)
    new = opened()
    assert is_gated(new)
    for here in (other, new):
        here.stop(0.0)
    assert is_gated(opened()), "the wait is stored in the log"


def test_the_wait_covers_the_clients_of_a_member_that_has_stopped(directory: Path) -> None:
    address = next(free_addresses())
    settings = {"bind": address, "data_dir": directory / "data", "options": SMALL, "registry": None}
    with coord.Node("a", **settings):
        os.rename(directory / "data", directory / "deleted")
    with coord.Node("a", **settings) as new:
        assert is_gated(new)


@pytest.mark.parametrize(
    ("end", "client_state", "waits"),
    [
        ("terminate", "holding", True),
        ("kill", "holding", True),
        ("terminate", "idle", False),
        ("kill", "stopped", False),
    ],
)
def test_the_wait_covers_clients_that_outlive_their_member(harness, end: str, client_state: str, waits: bool) -> None:
    """Only the client has a long session. The directory is deleted after the member has ended."""
    host, address = harness.host("old"), next(free_addresses())
    settings = {"bind": address, "data_dir": str(host.data_dir), "registry": None}
    old = host.start("-m", "coord", "node", "--name", "a", "--bind", address, "--data-dir", str(host.data_dir))
    client = coord.Client(address, options=SMALL).start(MAX_WAIT)
    try:
        hold = client.lock("held").acquire()
        if client_state == "idle":
            hold.release()
            client.config["released"] = True
        elif client_state == "stopped":
            client.stop()
        getattr(old, end)()
        until(lambda: not old.is_running, "the member has ended")
        host.data_dir.rename(host.directory / "deleted")
        with coord.Node("a", **settings) as new:
            assert is_gated(new) == waits
    finally:
        client.stop(0.0)


def test_a_restart_with_the_same_data_does_not_wait_for_clients(directory: Path) -> None:
    address = next(free_addresses())
    settings = {"bind": address, "data_dir": directory / "data", "options": SMALL, "registry": None}
    client = coord.Client(address, options=SMALL)
    with coord.Node("a", **settings):
        hold = client.start(MAX_WAIT).lock("held").acquire()
    with coord.Node("a", **settings) as again, client:
        assert not is_gated(again)
        assert hold.held()


@pytest.mark.parametrize("names", ["abc", "ab"])
def test_a_fixed_group_waits_if_all_of_its_directories_are_deleted(directory: Path, opened: Opener, names: str) -> None:
    peers = dict(zip("abc", free_addresses(), strict=False))

    def start_all() -> list[coord.Coordinator]:
        settings = {
            "peers": peers,
            "expect": len(names),
            "options": replace(SMALL, heartbeat=0.05, election_timeout=(0.3, 0.6)),
        }
        return [opened(name, data_dir=directory / name, bind=peers[name], **settings) for name in names]

    old = start_all()
    old[0].lock("job").acquire()
    for name in names:
        os.rename(directory / name, directory / f"{name}.deleted")
    for here in old:
        here.stop(0.0)
    new = start_all()
    new[0].config["works"] = True
    assert is_gated(new[0])
    for here in new:
        here.stop(0.0)


def test_locks_are_granted_with_higher_tokens_after_the_wait(directory: Path, opened: Opener) -> None:
    old = opened(options=QUICK)
    hold = old.lock("job").acquire()
    token = hold.token
    os.rename(directory / "data", directory / "deleted")
    assert opened().lock("job").acquire(timeout=MAX_WAIT).token > token
    assert not hold.held()


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_a_new_group_does_not_wait_for_processes_that_have_ended(harness, opened: Opener, end: str) -> None:
    host = harness.host("old")
    script = f"import coord; here = coord.open(data_dir={str(host.data_dir)!r}); hold = here.lock('job').acquire()"
    old = host.start("-c", f"{script}; print(hold.token, flush=True); input()")
    token = int(old.read())
    host.data_dir.rename(host.directory / "deleted")
    if end == "kill":
        old.kill()
    else:
        old.send()
        old.wait()
    assert opened(data_dir=host.data_dir).lock("job").acquire(blocking=False).token > token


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
