"""`coord.open` in one process: arguments, roles, errors and cleanup. Two handles stand for two processes."""

import errno
import inspect
import os
import socket
import stat
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import prometheus_client
import pytest

import coord
from coord._backends import host as host_member
from coord._backends.helper import Helper
from coord._backends.host import ATTACH, attach_address
from coord._backends.host_member import HostMember
from coord._client.loop import Loop
from coord._entry_points.opening import Opened
from coord._platform.clock import clock
from coord.transports import socket_paths
from real.opening.fixtures import SMALL, Opener
from support.command_line import output
from support.slow import slow
from support.waiting import MAX_WAIT, until

#: How often a member starts and stops.
STARTS = int(os.environ.get("COORD_LIVES", "20"))


def runs(one: Opened) -> bool:
    assert one._backend._host is not None
    return one._backend._host.member is not None


# -- basics


def test_a_lazy_handle_starts_at_its_first_use(opened: Opener, directory: Path) -> None:
    lazy = opened("a", lazy=True)
    led: list[str] = []
    states: list[str] = []
    lazy.on_leader(lambda leadership: (yield led.append("here")))
    lazy.session.on_change(states.append)
    job = lazy.leader_only("jobs")(lambda: "done")
    config, lock = lazy.config, lazy.lock("x")
    assert not (directory / "data").exists()
    until(job, "the handle leads")
    assert config.get("k") is None
    with lock as hold:
        assert hold.held()
    until(lambda: led == ["here"], "the hook that was registered before the start runs")
    opened("a")
    lazy.stop()
    until(lambda: states, "the session has ended")
    with pytest.raises(coord.ClosedError):
        config["k"] = 1


def test_a_lazy_handle_starts_once_for_all_threads(opened: Opener) -> None:
    lazy, together = opened("a", lazy=True), threading.Barrier(8)

    def use(number: int) -> int:
        together.wait()
        lazy.config[f"k/{number}"] = number
        return lazy.session.id

    with ThreadPoolExecutor(8) as threads:
        assert len(set(threads.map(use, range(8)))) == 1
    assert len(lazy.config.items("k/")) == 8


def test_a_read_waits_for_a_start_in_another_thread(opened: Opener, monkeypatch: pytest.MonkeyPatch) -> None:
    lazy, begun, go, start = opened("a", lazy=True), threading.Event(), threading.Event(), Loop.start

    def start_slowly(loop: Loop, timeout: float) -> None:
        if loop is lazy._caller.loop:
            begun.set()
            assert go.wait(MAX_WAIT)
        start(loop, timeout)

    monkeypatch.setattr(Loop, "start", start_slowly)
    with ThreadPoolExecutor(2) as threads:
        first = threads.submit(lazy.config.get, "k", "none")
        assert begun.wait(MAX_WAIT)
        second = threads.submit(lazy.config.get, "k", "none")
        # The second read must wait. An error would be raised immediately.
        wait([second], 0.3)
        go.set()
        assert (first.result(MAX_WAIT), second.result(MAX_WAIT)) == ("none", "none")


def test_a_stopped_lazy_handle_does_not_start(opened: Opener, directory: Path) -> None:
    lazy = opened("a", lazy=True)
    lazy.stop()
    with pytest.raises(coord.ClosedError):
        lazy.config["k"] = 1
    assert not (directory / "data").exists()


def test_a_lazy_handle_stopped_during_its_start_leaves_nothing_running(opened: Opener) -> None:
    lazy = opened("a", lazy=True)
    make = lazy._backend._make_member

    def stopped_meanwhile() -> HostMember | Helper:
        thread = threading.Thread(target=lazy.stop, args=(0,))  # it must time out, because the start waits for it
        thread.start()
        thread.join()
        return make()

    lazy._backend._make_member = stopped_meanwhile
    with pytest.raises(coord.ClosedError):
        lazy.config["k"] = 1
    assert runs(opened("a")), "the stopped handle still locks the directory"


def test_a_lazy_handle_reports_a_failed_start_and_retries(opened: Opener, directory: Path) -> None:
    (directory / "data").write_text("no directory")
    lazy = opened("a", lazy=True)
    with pytest.raises(coord.CoordError):
        lazy.config["k"] = 1
    (directory / "data").unlink()
    lazy.config["k"] = 2
    assert lazy.config["k"] == 2


def test_the_first_runs_the_member_and_the_others_attach(opened: Opener, directory: Path) -> None:
    first, second, third = opened("a"), opened("a"), opened("a")
    assert [runs(one) for one in (first, second, third)] == [True, False, False]
    assert [one.status().role for one in (first, second, third)] == ["leader", "client", "client"]
    assert {one.status().name for one in (first, second)} == {f"a-{os.getpid()}"}
    assert second.status().leader == second.home == "a"
    first.config["x"] = 1
    assert (second.config["x"], third.config["x"]) == (1, 1)
    assert [member.name for member in second.cluster.members()] == ["a"]
    assert (directory / "data" / ATTACH).is_socket()
    assert repr(first) == f"coord.open('a', data_dir={str(directory / 'data')!r}, group='coord')"


def test_a_group_of_one_needs_no_name_and_no_port(opened: Opener) -> None:
    first = opened()
    assert isinstance(first, coord.Client)
    assert first.status().leader == "node"
    assert first.name == f"{socket.gethostname()[:40]}-{os.getpid()}"


def test_each_handle_has_its_own_session(opened: Opener) -> None:
    first, second = opened("a"), opened("a")
    assert first.session.id != second.session.id
    hold = first.lock("l").acquire(timeout=5)
    assert hold is not None
    assert second.lock("l").acquire(blocking=False) is None
    assert second.lock("l").describe().holders[0].owner == f"a-{os.getpid()}"
    second.stop()
    assert hold.held()


def test_a_process_may_choose_its_name(opened: Opener) -> None:
    first, second = opened("a", process="mailer"), opened("a", process="web-1")
    assert (first.name, first.status().leader) == ("mailer", "a")
    with first.lock("l"):
        assert second.lock("l").describe().holders[0].owner == "mailer"
    with pytest.raises(coord.ConfigurationError, match="name='web 1'"):
        opened("a", process="web 1")


def test_a_long_name_is_truncated(opened: Opener) -> None:
    first = opened(name := f"a{'n' * 61}z")
    assert len(first.name) == 54 and first.name.startswith("ann") and first.name.endswith(f"nnz-{os.getpid()}")
    assert first.status().leader == name


def test_open_takes_the_arguments_of_a_node() -> None:
    mine = inspect.signature(coord.open).parameters
    assert set(inspect.signature(coord.Node).parameters) <= set(mine)
    assert {name for name, parameter in mine.items() if parameter.default is inspect.Parameter.empty} == {"data_dir"}
    assert next(iter(mine)) == "name"


def test_a_cache_and_a_health_check(opened: Opener) -> None:
    healthy = True
    first = opened("a", cache=["db/"], healthcheck=lambda: healthy)
    first.config["db/url"] = "there"
    assert first.config["db/url"] == "there"
    until(
        lambda: first._caller.view.remote.own.beat_by < float("inf"), "the health check to guard this process's session"
    )


def test_every_running_handle_shows_the_members_metrics(opened: Opener) -> None:
    first_registry, second_registry = prometheus_client.CollectorRegistry(), prometheus_client.CollectorRegistry()
    first, second = opened("a", registry=first_registry), opened("a", registry=second_registry)

    def led(registry: prometheus_client.CollectorRegistry) -> float | None:
        return registry.get_sample_value("coord_raft_is_leader", {"group": "coord", "node": "a"})

    assert (led(first_registry), led(second_registry)) == (1.0, 1.0)
    first.stop()
    until(lambda: runs(second), "the second to run the member")
    assert (led(first_registry), led(second_registry)) == (None, 1.0)


# -- takeover


def test_another_handle_takes_over_and_keeps_its_locks(opened: Opener) -> None:
    first, second, third = opened("a"), opened("a"), opened("a")
    for number in range(20):
        first.config[f"k/{number}"] = number
    hold = second.lock("l").acquire(timeout=5)
    assert hold is not None
    session = third.session.id
    seen: list[Any] = []
    third.config.watch("k/", callback=lambda event: seen.append(event.value))
    until(lambda: len(seen) == 20, "the watch to deliver the existing keys")
    began = clock()
    first.stop()
    second.config["k/after"] = "after"
    print(f"stop and takeover: {1000 * (clock() - began):.0f} ms")
    until(lambda: runs(second) != runs(third), "one handle to finish starting the member")
    assert hold.held() and third.session.id == session
    assert [third.config[f"k/{number}"] for number in range(20)] == list(range(20))
    until(lambda: seen[-1] == "after", "the watch to continue")
    assert len(seen) == 21


def test_a_call_in_the_middle_of_a_takeover_only_waits(opened: Opener) -> None:
    first, second = opened("a"), opened("a")
    second.config["n"] = 0
    done: list[int] = []
    enough = threading.Event()

    def add() -> None:
        while not enough.is_set():
            done.append(second.config.update("n", lambda n: n + 1))

    writer = threading.Thread(target=add)
    writer.start()
    until(lambda: len(done) > 5, "writes before the takeover")
    first.stop()
    before = len(done)
    until(lambda: len(done) > before + 5, "writes after the takeover")
    enough.set()
    writer.join()
    assert second.config["n"] == len(done) == done[-1]


def test_data_survives_a_stop_of_all_handles(opened: Opener, directory: Path) -> None:
    first = opened("a")
    first.config["x"] = 1
    first.stop()
    assert [name for name in os.listdir(directory / "data") if "attach" in name] == []
    second = opened("a")
    assert runs(second) and second.config["x"] == 1


def test_handles_that_stop_together_close_their_sessions(opened: Opener) -> None:
    """The process that runs the member stops first, while the other process still waits for its leader hook."""
    first, second = opened("a"), opened("a")
    begun, told, gone = threading.Event(), threading.Event(), threading.Event()

    def work(leadership: coord.Leadership) -> None:
        begun.set()
        leadership.stopping.wait()
        told.set()
        gone.wait()

    worker = threading.Thread(target=second.election("e").run, args=(work,))
    worker.start()
    assert second.lock("l").acquire(timeout=5)
    assert begun.wait(MAX_WAIT), "the candidate was not elected"
    stopper = threading.Thread(target=second.stop, args=(MAX_WAIT,))
    stopper.start()
    assert told.wait(MAX_WAIT), "the leader's work was not asked to stop"
    first.stop()
    gone.set()
    stopper.join()
    worker.join()
    again = opened("a")
    assert again.lock("l").acquire(blocking=False), again.lock("l").describe().why
    assert again.election("e").leader() is None


def test_a_machine_joins_an_existing_group(opened: Opener, directory: Path) -> None:
    addresses = {name: f"ipc://{directory}/{name}" for name in "ab"}
    options = replace(SMALL, heartbeat=0.05)
    first = opened("a", bind=addresses["a"], peers={"a": addresses["a"]}, options=options)
    first.config["x"] = 1
    joining = {"bind": addresses["b"], "peers": addresses, "data_dir": directory / "b.data", "join": True}
    second, third = (opened("b", **joining, options=options) for _ in range(2))
    first.cluster.add("b", addresses["b"])
    assert [one.config.get("x", linearizable=True) for one in (second, third)] == [1, 1]
    assert (runs(second), runs(third), third.home) == (True, False, "b")


# -- errors


@pytest.mark.parametrize(
    ("other", "error", "says"),
    [
        ({"name": "a", "group": "others"}, coord.IdentityError, "belongs to group 'orders'"),
        ({"name": "b", "group": "orders"}, coord.IdentityError, "belongs to member 'a'"),
        ({"name": "a b", "group": "orders"}, coord.ConfigurationError, "name='a b'"),
        ({"name": "a", "group": "orders", "bind": "tcp://0.0.0.0:1"}, coord.ConfigurationError, "other machines"),
        ({"name": "a", "group": "orders", "data_dir": None}, coord.ConfigurationError, "data_dir=None"),
        ({"name": "a", "group": "orders", "data_dir": b"/tmp"}, coord.ConfigurationError, "data_dir=b'/tmp'"),
        ({"name": "a", "group": "orders", "data_dir": ""}, coord.ConfigurationError, "data_dir=''"),
    ],
)
def test_a_second_handle_with_conflicting_or_invalid_arguments_is_rejected(
    opened: Opener, other: dict[str, Any], error: type[Exception], says: str
) -> None:
    first = opened("a", group="orders")
    threads = threading.active_count()
    with pytest.raises(error) as caught:
        opened(**other)
    assert says in str(caught.value)
    until(lambda: threading.active_count() <= threads, "the threads of the rejected handle to end")
    first.config["x"] = 1


def test_a_file_at_the_data_dir_path_is_an_error(opened: Opener, directory: Path) -> None:
    (directory / "data").write_text("mine")
    with pytest.raises(coord.ConfigurationError, match="a file is in the way"):
        opened("a")
    assert (directory / "data").read_text() == "mine"


def test_a_directory_that_cannot_be_made(opened: Opener) -> None:
    with pytest.raises(coord.ConfigurationError, match="Cannot create, read or write data_dir"):
        opened("a", data_dir="/proc/coord")


def test_open_fails_if_a_node_uses_the_directory(opened: Opener, directory: Path) -> None:
    says = f"locked by process {os.getpid()}, which did not accept connections"
    with coord.Node("a", data_dir=directory / "data", registry=None), pytest.raises(coord.Unavailable, match=says):
        opened("a", timeout=0.3)
    assert runs(opened("a"))


def test_calls_after_stop_raise(opened: Opener) -> None:
    first = opened("a")
    first.stop()
    first.stop()
    for act in (first.status, first.config.snapshot):
        with pytest.raises(coord.ClosedError):
            act()


def test_restarts_on_a_broken_disk_back_off(opened: Opener, monkeypatch: pytest.MonkeyPatch) -> None:
    first, second, third = opened("a"), opened("a"), opened("a")
    tries: list[float] = []
    broken = True
    really = HostMember._open_directory

    def open_directory(member: HostMember) -> Any:
        if not broken:
            return really(member)
        tries.append(clock())
        raise coord.StorageError("the disk is broken")

    monkeypatch.setattr(HostMember, "_open_directory", open_directory)
    monkeypatch.setattr(host_member, "_RESTART_BACKOFF_MIN", 0.2)
    first.stop()
    until(lambda: all(one._backend._host and one._backend._host.problem for one in (second, third)), "both to try")
    with pytest.raises(coord.Unavailable, match="this process could not run the member: the disk is broken") as caught:
        second.config.get("x", linearizable=True, timeout=1.0)
    assert "nothing is listening at this address" in str(caught.value)
    # The backoff doubles each time. Without it, there would be a hundred attempts per second.
    assert len(tries) <= 20
    with pytest.raises(coord.StorageError, match="the disk is broken"):
        opened("a")
    broken = False
    third.config["x"] = 1
    until(lambda: runs(second) != runs(third), "one handle to finish starting the member")


def test_a_failed_member_is_restarted(opened: Opener) -> None:
    first, second = opened("a"), opened("a")
    hold = first.lock("l").acquire(timeout=5)
    host = first._backend._host
    assert hold is not None and host is not None
    member = host.member
    assert isinstance(member, HostMember) and member._caller.loop is not None
    loop = member._caller.loop
    loop.post(lambda: loop.engine.end(coord.StorageError("the disk went away")))
    until(lambda: runs(second) or host.member not in (None, member), "a member again")
    first.config["x"] = 1
    assert second.config["x"] == 1
    assert hold.held()
    assert first.status().leader == "a"


# -- paths


def test_a_path_that_is_too_long_gets_a_short_socket(opened: Opener, directory: Path) -> None:
    deep = directory / ("d" * 60) / ("e" * 60)
    first, second = opened("a", data_dir=deep), opened("a", data_dir=deep)
    assert (runs(first), runs(second)) == (True, False)
    path = Path(attach_address(str(deep)).removeprefix("ipc://"))
    assert path.is_socket() and path.parent == Path(f"/tmp/coord-{os.getuid()}")
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700
    first.config["x"] = 1
    assert second.config["x"] == 1
    second.stop()
    first.stop()
    assert not path.exists() and not Path(f"{path}.lock").exists()


def test_a_file_system_without_sockets_gets_a_short_socket(
    opened: Opener, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A directory that a virtual machine shares with its host is an example of such a file system."""
    real = socket.socket.bind

    def bind(self: socket.socket, address: Any) -> None:
        if str(address).startswith(str(directory)):
            raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))
        real(self, address)

    monkeypatch.setattr(socket.socket, "bind", bind)
    first, second = opened("a"), opened("a")
    assert (runs(first), runs(second)) == (True, False)
    first.config["x"] = 1
    assert second.config["x"] == 1
    assert output("get", "x", "-d", str(directory / "data")) == "1\n"


def test_a_path_that_is_not_utf_8_gets_a_short_socket(directory: Path) -> None:
    path = os.path.join(str(directory), os.fsdecode(b"\xff"))
    assert attach_address(path).startswith(f"ipc:///tmp/coord-{os.getuid()}/")


def test_an_unsafe_directory_for_short_sockets_is_rejected(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    taken = directory / "taken"
    monkeypatch.setattr(socket_paths, "_USER_DIRECTORY", str(taken))
    deep = f"{directory}/{'d' * 100}"
    taken.mkdir(mode=0o755)
    for prepare in (_keep, _file, _link):
        prepare(taken)
        with pytest.raises(
            coord.ConfigurationError, match=r"not a private directory owned by this user\. Move .* of at most 9"
        ):
            attach_address(deep)
    monkeypatch.setattr(socket_paths, "_USER_DIRECTORY", str(directory / "absent" / "taken"))
    with pytest.raises(coord.ConfigurationError, match="No such file"):
        attach_address(deep)


def _keep(taken: Path) -> None:
    """Leave the directory readable by other users."""


def _file(taken: Path) -> None:
    taken.rmdir()
    taken.write_text("")


def _link(taken: Path) -> None:
    """Replace the path with a symbolic link to a suitable directory."""
    taken.unlink()
    private = taken.parent / "private"
    private.mkdir(mode=0o700)
    taken.symlink_to(private)


def test_equivalent_paths_share_one_member(opened: Opener, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    first = opened("a")
    (directory / "link").symlink_to(directory / "data")
    monkeypatch.chdir(directory)
    assert not any(runs(opened("a", data_dir=path)) for path in ("data", "./link/", directory / "link"))
    monkeypatch.chdir("/")
    first.stop()
    assert opened("a").status().leader == "a"


# -- concurrent and repeated starts


def test_concurrent_opens_start_one_member(directory: Path, opened: Opener) -> None:
    for iteration in range(STARTS // 4):
        started: list[Opened] = []
        errors: list[BaseException] = []
        # The parent directories do not exist either.
        path = directory / f"{iteration}" / "p" / "data"
        start = partial(_start, threading.Barrier(3), partial(opened, "a", data_dir=path), started, errors)
        threads = [threading.Thread(target=start) for _ in range(3)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert not errors
        assert sorted(runs(one) for one in started) == [False, False, True]
        started[0].config["x"] = iteration
        assert [one.config["x"] for one in started] == [iteration] * 3
        for one in started:
            one.stop()


def _start(
    together: threading.Barrier, start: Callable[[], Opened], started: list[Opened], errors: list[BaseException]
) -> None:
    together.wait()
    try:
        started.append(start())
    except coord.CoordError as error:
        errors.append(error)


@pytest.mark.parametrize(("mode", "starts"), [("thread", STARTS), *slow(("process", STARTS // 10))])
def test_repeated_starts_and_stops_leak_nothing(directory: Path, opened: Opener, mode: str, starts: int) -> None:
    def counts() -> tuple[int, int, list[str]]:
        names = [name for name in os.listdir(directory / "data") if "attach" in name]
        return threading.active_count(), len(os.listdir("/proc/self/fd")), names

    keeper = opened("a", mode=mode)
    until(lambda: not [thread for thread in threading.enumerate() if thread.name == "coord-log"], "the log to be quiet")
    before = counts()
    for _ in range(starts):
        opened("a", mode=mode).stop()
    until(lambda: counts() == before, "the attached handles to release their resources")
    keeper.stop()
    alone = counts()
    for _ in range(starts):
        opened("a", mode=mode).stop()
    until(lambda: counts() == alone, "the handles that ran the member to release their resources")
    assert alone[0] < before[0] and alone[1] < before[1] and alone[2] == []
