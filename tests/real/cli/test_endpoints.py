"""Commands that reach their group over the network: outages, long listings, and `doctor`."""

import itertools
import json
import math
import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from coord._backends.control import held_locks, operations
from coord._backends.control.errors import TIMEOUT, CommandError
from coord._backends.etcd.view import EtcdView
from coord._client.watches import Event
from coord._concurrency.threads import Waiter
from coord._consensus.security.permissions import Permissions
from coord._member.clients import queries
from coord.cli.connection import in_process
from coord.errors import Unavailable
from real.cli.deployments import Group, Servers
from support.command_line import error_line, parsed, run
from support.ports import free_port
from support.waiting import MAX_WAIT


@pytest.fixture(scope="module")
def servers():
    with Servers() as servers:
        yield servers


@pytest.fixture
def etcd(servers):
    with ExitStack() as stack:
        yield Group("etcd", servers, stack)


@pytest.fixture
def members():
    with ExitStack() as stack:
        yield Group("client", None, stack)


def test_a_command_keeps_waiting_while_the_holder_cannot_be_read(etcd, monkeypatch):
    reads = queue.SimpleQueue()

    def fail(view, name, timeout=None):
        reads.put(name)
        raise Unavailable("etcd is not responding")

    hold = etcd.here.lock("l").acquire()
    monkeypatch.setattr(EtcdView, "lock", fail)
    with ThreadPoolExecutor() as pool:
        pool.submit(lambda: (reads.get(timeout=MAX_WAIT), hold.release()))
        done = run("lock", "run", "l", *etcd.flags, "--", "true")
    assert done.returncode == 0, done.stderr


def test_a_timeout_without_a_quorum_is_reported_without_a_read(etcd, monkeypatch):
    def fail(view, name, timeout=None):
        raise Unavailable("etcd is not responding")

    monkeypatch.setattr(EtcdView, "lock", fail)
    monkeypatch.setattr(held_locks, "has_quorum", lambda caller: False)
    with etcd.here.lock("l"):
        assert "has no quorum" in error_line(3, "lock", "run", "l", "--no-wait", *etcd.flags, "--", "true")


def test_a_command_does_not_count_itself_as_waiting(etcd, monkeypatch):
    read = EtcdView.lock
    queued = []

    def read_before_the_withdrawal(view, name, timeout=None):
        facts = read(view, name)
        queued[:] = facts.queue or queued
        return facts._replace(queue=queued)

    monkeypatch.setattr(EtcdView, "lock", read_before_the_withdrawal)
    monkeypatch.setattr(held_locks, "_POLL_SECONDS", 0.05)
    monkeypatch.setattr(in_process, "_START_SECONDS_MIN", MAX_WAIT)
    with etcd.here.lock("l"):
        assert "waiting" not in error_line(5, "lock", "run", "l", "--timeout", "0.5", *etcd.flags, "--", "true")


def test_an_ended_session_on_etcd_keeps_its_locks_until_its_lease_expires(etcd):
    _hold = etcd.here.lock("l", lock_delay=0).acquire()
    etcd.here.config.put("k", 1, ephemeral=True)
    (row,) = parsed("session", "end", "web", *etcd.flags)
    assert (row["locks"], row["keys"]) == (["l"], 1)
    etcd.here.config["other"] = 1  # the owner notices at its next write
    assert etcd.here.session.id != int(row["session"], 16)
    assert row in parsed("session", "ls", *etcd.flags)


def test_a_client_lists_sessions_in_pages(members, monkeypatch):
    monkeypatch.setattr(queries, "PAGE_BYTES", 1)
    with members.here.lock("a"), members.connect("other").lock("b"):
        held = [(row["owner"], row["locks"]) for row in parsed("session", "ls", *members.flags) if row["locks"]]
    assert held == [("other", ["b"]), ("web", ["a"])]


def test_a_command_runs_its_operations_on_its_own_thread(members, monkeypatch):
    threads = []

    def list_locks(*_):
        threads.append(threading.current_thread())
        return iter([])

    monkeypatch.setattr(operations, "list_locks", list_locks)
    assert parsed("lock", "ls", *members.flags) == []
    assert threads == [threading.current_thread()]


def test_the_timeout_of_a_quiet_watch_interrupts_its_wait(members, monkeypatch):
    monkeypatch.setattr(operations, "_POLL_SECONDS", math.inf)
    done = run("watch", "--changes-only", "--timeout", "0.2", *members.flags)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


def test_the_timeout_ends_a_watch_that_never_waits(members, monkeypatch):
    monkeypatch.setattr(operations, "_events", lambda *_: (Event("put", "k", 1, at) for at in itertools.count()))
    done = run("watch", "--changes-only", "--timeout", "0.2", *members.flags)
    assert (done.returncode, done.stderr) == (0, "")


def test_the_deadline_ends_the_wait_for_a_single_response(members, monkeypatch):
    answered = []
    monkeypatch.setattr(operations, "list_sessions", lambda *_: answered.append(Waiter().wait(MAX_WAIT)))
    with pytest.raises(CommandError, match="the group is not responding") as caught:
        in_process.InProcessConnection(members.here).rows("sessions", reply_timeout=0.0, timeout=1.0)
    assert (caught.value.code, answered) == (TIMEOUT, [])


@pytest.mark.parametrize("command", ["session end web", "lock release l"])
def test_the_timeout_of_a_command_also_limits_its_listings(members, monkeypatch, command):
    request, limits = in_process.InProcessConnection._request, {}

    def record(self, operation, arguments, reply_timeout):
        limits[operation] = reply_timeout
        return request(self, operation, arguments, reply_timeout)

    monkeypatch.setattr(in_process.InProcessConnection, "_request", record)
    monkeypatch.setattr(operations, "end_session", lambda *_: None)
    with members.here.lock("l"):
        parsed(*command.split(), "--timeout", "30", *members.flags)
    assert limits["sessions"] == max(limits.values()) == limits["end_session"]


def test_a_failure_after_the_deadline_is_a_timeout(members, monkeypatch):
    def fail(*_):
        raise Unavailable("no member can be reached")

    monkeypatch.setattr(operations, "list_sessions", fail)
    with pytest.raises(CommandError, match="the group is not responding") as caught:
        in_process.InProcessConnection(members.here).rows("sessions", reply_timeout=0.0, timeout=1.0)
    assert caught.value.code == TIMEOUT


def test_listing_sessions_needs_read_access_to_all_keys():
    assert Permissions(("app/",), (), ("",), False).denies_query("sessions", (0,))
    assert not Permissions(("",), (), (), False).denies_query("sessions", (0,))


@pytest.mark.parametrize(("scheme", "check", "mark"), [("etcd", "group", "wrong"), ("tcp", "settings", "ok")])
def test_doctor_prefers_the_data_directory_to_tcp_endpoints_but_not_to_etcd(scheme, check, mark, tmp_path, monkeypatch):
    monkeypatch.setattr(in_process, "_START_SECONDS", 0.1)
    variables = {"COORD_ENDPOINTS": f"{scheme}://127.0.0.1:{free_port()}", "COORD_DATA_DIR": str(tmp_path)}
    first = json.loads(run("doctor", "--seconds", "0.05", "-o", "json", **variables).stdout)["findings"][0]
    assert (first["check"], first["mark"]) == (check, mark)
