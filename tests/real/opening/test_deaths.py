"""The locks of a process that died on the member's own machine are released immediately, not after the TTL."""

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from statistics import median
from types import SimpleNamespace

import pytest

import coord
from coord._backends.member import MemberBackend
from coord._consensus.machine.commands import close_dead_session
from coord._consensus.raft.batch import encode_entry
from coord._consensus.storage.liveness import LivenessLock
from coord._consensus.wire.client_messages import Alive, Submit
from coord._host import processes
from coord._host.processes import ExitWatcher, ProcessIdentity, ProcessRegistry, this_process
from coord._member.clients import dead_owners, service
from coord._member.clients.connections import AttachedClient
from coord._platform.clock import clock
from coord.transports.poller import wait_readable
from real.opening.harness import ManyProcesses
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until

#: The number of lock holders that are killed to measure the next waiter's delay.
KILLS = int(os.environ.get("COORD_HEIRS", "1"))
#: A session lasts longer than any test waits.
OPTIONS = {"wal_segment_bytes": 64 << 10, "session_ttl": 5 * MAX_WAIT, "default_timeout": 50.0}


@pytest.fixture(scope="module")
def shared() -> Iterator[ManyProcesses]:
    with tempfile.TemporaryDirectory(prefix="coord") as path, ManyProcesses(Path(path) / "host", OPTIONS) as host:
        yield host


@pytest.fixture
def host(shared: ManyProcesses) -> ManyProcesses:
    """Three processes, some of which are reused from earlier tests. Each test therefore uses its own lock name."""
    shared.start(3 - len(shared.alive))
    return shared


def test_a_paused_process_keeps_its_lock(host: ManyProcesses) -> None:
    one, other = host.others()
    one.call("take", lock="stopped")
    one.pause()
    assert not other.call("is_free", lock="stopped")
    one.resume()
    assert one.call("holds")["stopped"]


def test_the_lock_of_a_dead_process_is_released(host: ManyProcesses) -> None:
    """The waiter's delay is printed, not asserted."""
    waited = []
    for _ in range(KILLS):
        one, other = host.others()
        before = one.call("take", lock="dead")
        waiter = other.ask("take", lock="dead")
        until(partial(other.call, "waiting", lock="dead"), "the other process waits for the lock")
        moment = clock()
        os.kill(one.pid, signal.SIGKILL)
        assert waiter.result(MAX_WAIT) > before
        waited.append(1000 * (clock() - moment))
        one.close()
        other.call("give", lock="dead")
        host.start(1)
    print(f"{KILLS} holders killed: the lock passed on within {median(waited):.1f} ms, {max(waited):.1f} at worst")


def test_the_lock_is_released_if_its_holder_ran_the_member(host: ManyProcesses) -> None:
    holder, waiter = host.member(), host.others()[0]
    before = holder.call("take", lock="member's")
    holder.kill()
    assert waiter.call("take", lock="member's") > before


def test_the_lock_is_released_if_holder_and_member_die_together(host: ManyProcesses) -> None:
    """No surviving process was watching the holder."""
    member, others = host.member(), host.others()
    before = others[0].call("take", lock="both")
    for process in (others[0], member):
        os.kill(process.pid, signal.SIGKILL)
    assert others[1].call("take", lock="both") > before
    for process in (others[0], member):
        process.close()


PREDECESSOR = """
import os, signal, sys, coord
here = coord.open(data_dir=sys.argv[1], registry=None, mode="thread", options=coord.Options(session_ttl=300))
here.lock("job").acquire()
here.config.put("worker", 1, ephemeral=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture
def killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[], coord.Coordinator]:
    """Kill the only process of a group, and return a function that opens its directory again."""
    assert subprocess.run([sys.executable, "-c", PREDECESSOR, tmp_path]).returncode == -signal.SIGKILL
    # A heartbeat would hide the fault if it happened to come before the first call.
    monkeypatch.setattr(dead_owners.DeadOwners, "housekeep", lambda owners: None)
    options = coord.Options(**OPTIONS, election_timeout=(MAX_WAIT / 2, MAX_WAIT))
    return partial(coord.open, data_dir=tmp_path, registry=None, mode="thread", options=options)


def test_a_restarted_process_finds_nothing_of_its_predecessor(killed: Callable[[], coord.Coordinator]) -> None:
    with killed() as here:
        assert "worker" not in here.config
        assert here.lock("job").acquire(blocking=False)


def test_a_call_does_not_overtake_the_end_of_a_dead_session(killed, monkeypatch: pytest.MonkeyPatch) -> None:
    """A worker can attach before the member has caught up and found that session."""
    on_caught_up = dead_owners.DeadOwners._on_caught_up
    submit = service._HANDLERS[Submit]
    delayed = []
    submitted = []

    def catch_up_after_submit(self, client, message):
        submit(self, client, message)
        submitted.append(message)
        if delayed and len(submitted) > 1:  # the first one only opens the session
            on_caught_up(*delayed.pop())

    monkeypatch.setattr(MemberBackend, "_start_alone", lambda *arguments: None)
    monkeypatch.setattr(dead_owners.DeadOwners, "outbox_restarted", lambda owners: None)
    monkeypatch.setattr(dead_owners.DeadOwners, "_on_caught_up", lambda *arguments: delayed.append(arguments))
    monkeypatch.setitem(service._HANDLERS, Submit, catch_up_after_submit)
    with killed() as here:
        assert here.lock("job").acquire(blocking=False)


def test_a_dropped_close_is_repeated_immediately_but_never_early(tmp_path: Path) -> None:
    owners = resumed(tmp_path)
    replica = owners._replica
    proposed = []
    replica.core.leader = "a"
    replica.identity = SimpleNamespace(name="a")
    replica.options = coord.Options()
    replica.outbox = SimpleNamespace(add=proposed.append)
    replica.machine = SimpleNamespace(session_of={"w~1": 1, "b": 2}.get, sessions={1: SimpleNamespace(requests=())})
    owners.add("w~1")
    owners.add("b", 2, not_before=1.0)
    owners.outbox_restarted()
    assert proposed == 2 * [encode_entry(close_dead_session(1))]


HOLDER = """
import sys, coord
client = coord.connect(sys.argv[1], options=coord.Options(session_ttl=300))
client.lock("kept").acquire()
client.stop(timeout=0)
print("bye", flush=True)
sys.stdin.read()
"""


def test_the_lock_is_released_if_its_holder_disconnected_before_exiting(tmp_path: Path) -> None:
    """The client had no time to release its lock, and its session outlasts the test."""
    address = next(free_addresses())
    with coord.Node("a", bind=address, peers={"a": address}, data_dir=None, registry=None) as node:
        child = subprocess.Popen([sys.executable, "-c", HOLDER, address], stdin=-1, stdout=-1)
        assert child.communicate()[0] == b"bye\n"
        assert node.lock("kept").acquire(timeout=MAX_WAIT)


FAR = """
import sys, coord, coord._backends.client
coord._backends.client.ClientBackend.is_watched = False
client = coord.connect(sys.argv[1], options=coord.Options(session_ttl=0.8))
client.lock("far", fenced=True).acquire()
print("ready", flush=True)
sys.stdin.read()
"""


def test_a_short_session_releases_the_lock_of_a_remote_process() -> None:
    """No member can observe that process's exit. The waiter's delay is printed, not asserted."""
    address = next(free_addresses())
    with coord.Node("a", bind=address, peers={"a": address}, data_dir=None, registry=None) as node:
        waited = []
        for _ in range(KILLS):
            child = subprocess.Popen([sys.executable, "-c", FAR, address], stdin=-1, stdout=-1)
            assert child.stdout is not None and child.stdout.readline() == b"ready\n"
            child.kill()
            moment = clock()
            hold = node.lock("far").acquire(timeout=MAX_WAIT)
            waited.append(1000 * (clock() - moment))
            child.communicate()
            assert hold and hold.release() is None
    print(f"{KILLS} holders killed afar: the lock passed on within {median(waited):.0f} ms, {max(waited):.0f} at worst")


# ---------------------------------------------------------------------------------------------------------------------
# Exit notifications from the operating system.

needs_pidfd = pytest.mark.skipif(not hasattr(os, "pidfd_open"), reason="platform: needs os.pidfd_open")


class Watched:
    """An `ExitWatcher` with a fake poller. Records the reported exits."""

    def __init__(self) -> None:
        self.ready: dict[int, Callable[[], None]] = {}
        self.dead: list[ProcessIdentity] = []
        self.deaths = ExitWatcher(self.ready.__setitem__, self.ready.__delitem__, self.dead.append)


def sleeper() -> tuple[subprocess.Popen[bytes], ProcessIdentity]:
    child = subprocess.Popen([sys.executable, "-c", "import time; print(flush=True); time.sleep(600)"], stdout=-1)
    assert child.stdout is not None
    child.stdout.readline()
    own = this_process()
    assert own is not None
    started = int(Path(f"/proc/{child.pid}/stat").read_text().rpartition(")")[2].split()[19])
    return child, ProcessIdentity(own.host, child.pid, started)


@needs_pidfd
def test_the_exit_watcher_reports_only_dead_local_processes() -> None:
    child, process = sleeper()
    watched = Watched()
    descriptors = len(os.listdir("/proc/self/fd"))
    watched.deaths.watch(process)
    watched.deaths.watch(process)
    assert len(watched.ready) == 1 and not watched.dead
    # A reused pid, a process of another machine, an invalid pid, and this process.
    watched.deaths.watch(process._replace(started=process.started - 1))
    assert watched.dead == [process._replace(started=process.started - 1)]
    watched.deaths.watch(process._replace(host="elsewhere"))
    watched.deaths.watch(process._replace(pid=1 << 40))
    own = this_process()
    assert own is not None
    watched.deaths.watch(own)
    assert len(watched.ready) == 1 and len(watched.dead) == 1
    child.kill()
    # A zombie counts as dead.
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
    (end,) = watched.ready.values()
    end()
    assert watched.dead[1:] == [process]
    child.wait()
    watched.deaths.watch(process)
    assert watched.dead[2:] == [process]
    assert child.stdout is not None
    child.stdout.close()
    assert not watched.ready and len(os.listdir("/proc/self/fd")) == descriptors - 1


@needs_pidfd
def test_a_process_that_proc_hides_is_not_dead(monkeypatch: pytest.MonkeyPatch) -> None:
    """/proc hides processes if it is mounted with hidepid=2, or under systemd's ProtectProc=invisible."""
    child, process = sleeper()

    def hidden(pid: int) -> int:
        raise FileNotFoundError(pid)

    watched = Watched()
    monkeypatch.setattr(processes, "_status", hidden)
    watched.deaths.watch(process)
    assert not watched.dead and len(watched.ready) == 1
    child.kill()
    child.communicate()
    (fd,) = watched.ready
    assert wait_readable([fd], MAX_WAIT) == [fd]
    watched.ready[fd]()
    assert watched.dead == [process]


def test_a_client_cannot_forge_a_registry_entry(tmp_path: Path) -> None:
    """A client could append a forged line to the process registry, and so end the session of another client."""
    own = this_process()
    assert own is not None
    with coord.Node("a", data_dir=tmp_path / "d", options=coord.Options(wal_segment_bytes=64 << 10)) as node:
        assert node._caller.loop is not None
        replica = node._caller.loop.engine
        owners = replica.service.dead_owners
        client = AttachedClient(b"route", replica.identity._replace(name="evil~1"), 0.0)
        forged = f"{own.host} 1 1 evil~1\n{own.host}"
        node._caller.loop.call(lambda: owners.alive(client, Alive(forged, 1, 1)), 5)
        assert client.process is None
        node._caller.loop.call(lambda: owners.alive(client, Alive(own.host, own.pid, own.started)), 5)
        node._caller.loop.call(lambda: owners.alive(client, Alive(own.host, 1, 1)), 5)
        assert client.process == own
    rows = (tmp_path / "d" / "clients").read_text().splitlines()
    assert rows == [f"{own.host} {own.pid} {own.started} evil~1"]


def test_a_process_that_was_never_seen_here_is_not_dead(tmp_path: Path) -> None:
    """The process may run on a clone of this running machine, which has the same boot id."""
    child, process = sleeper()
    with coord.Node("a", data_dir=tmp_path / "d", options=coord.Options(wal_segment_bytes=64 << 10)) as node:
        assert node._caller.loop is not None
        replica = node._caller.loop.engine
        owners = replica.service.dead_owners

        def says(pid: int, started: int) -> ProcessIdentity | None:
            client = AttachedClient(b"route", replica.identity._replace(name="far~1"), 0.0)
            node._caller.loop.call(lambda: owners.alive(client, Alive(process.host, pid, started)), 5)
            return client.process

        assert says(1 << 22, process.started) is None
        assert says(process.pid, process.started + 1) is None
        assert not len(owners)
        assert says(process.pid, process.started) == process
        child.kill()
        child.communicate()
        until(lambda: len(owners), "the member notices the child's death")


def test_the_process_registry_survives_a_restart_and_stays_small(tmp_path: Path) -> None:
    path = tmp_path / "clients"
    one, other = ProcessIdentity("host", 1, 10), ProcessIdentity("host", 2, 20)
    registry = ProcessRegistry(str(path))
    assert registry.begin() == set()
    registry.add("a~1", one)
    registry.add("a~2", one)
    registry.add("b~1", other)
    assert registry.of(one) == ["a~1", "a~2"]
    with path.open("a") as file:
        file.write("host 3 thirty c~1\nhost 4 4")  # a malformed line, and a truncated one
    following = ProcessRegistry(str(path))
    assert following.begin() == {one, other}
    assert following.of(one) == ["a~1", "a~2"]
    for number in range(10_000):
        following.add(f"x~{number}", one)
        following.remove(f"x~{number}")
    assert path.stat().st_size < 20_000
    assert ProcessRegistry(str(path)).begin() == {one, other}
    assert path.stat().st_mode & 0o077 == 0


def test_the_records_of_dead_processes_stay_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dead_owners, "_OWNERS_MAX", 3)
    own = this_process()
    rows = [f"{host} {(1 << 22) + n} 1 w~{len(host)}{n}\n" for n in range(9) for host in (own.host, "earlier/1")]
    (tmp_path / "clients").write_text("".join(rows))
    owners = resumed(tmp_path)
    assert len(owners) == 3 and not owners._attached._rows


def test_closing_a_liveness_lock_is_not_taken_for_an_exec(tmp_path: Path) -> None:
    own = this_process()
    (tmp_path / "clients").write_text(f"{own.host} {own.pid} {own.started} w~1\n")
    LivenessLock(str(tmp_path), "1").close()
    owners = resumed(tmp_path)
    assert not len(owners)
    second = LivenessLock(str(tmp_path), "2")
    owners.alive(SimpleNamespace(name="w~2", process=None), Alive(*own))
    second.release()
    assert not len(owners)


def test_a_member_wakes_to_poll_only_for_a_process_with_a_lock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "WATCHED_MAX", 0)
    child, process = sleeper()
    owners = resumed(tmp_path)
    owners.alive(SimpleNamespace(name="w~1", process=None), Alive(*process))
    replica = owners._replica
    due = []
    for requests in ((), (1,)):
        replica.machine = SimpleNamespace(session_of=lambda owner: 1, sessions={1: SimpleNamespace(requests=requests)})
        replica.now += 1
        owners.poll()
        due.append(owners.due - replica.now)
    child.kill()
    child.communicate()
    assert due == [float("inf"), processes.POLL_SECONDS_MAX]


def resumed(directory: Path) -> dead_owners.DeadOwners:
    """Return the `DeadOwners` of a fake member that has just started in `directory`."""
    replica = SimpleNamespace(now=0.0, core=SimpleNamespace(leader=None), reads=SimpleNamespace(add=list))
    owners = dead_owners.DeadOwners(replica)
    owners.watch(ExitWatcher(print, print, owners.on_process_death), print, str(directory), int)
    return owners
