"""After a restart, a read returns the last write in the member's log, and first waits for the member to catch up."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from coord._consensus.storage.wal import WriteAheadLog
from coord._coordinator.coordinator import backend_of
from coord._member.replica import member_of
from support.waiting import MAX_WAIT, until


@pytest.fixture
def host(opened, directory):
    peers = {name: f"ipc://{directory}/{name}.sock" for name in "abc"}
    return lambda name: opened(name, data_dir=directory / name, bind=peers[name], peers=peers, mode="thread")


def replica_of(here):
    return member_of(backend_of(here)._host.running._caller.loop)


def test_a_host_that_restarts_alone_keeps_the_last_write(host, monkeypatch):
    a, b, c = map(host, "abc")
    a.config["flag"] = "old"
    revision = a.config.put("flag", "new")
    until(lambda: replica_of(a).storage._log._end.commit >= revision)
    # As in a crash, the stop adds nothing to the log.
    with monkeypatch.context() as patch:
        patch.setattr(replica_of(a).storage, "write", lambda persist: None)
        patch.setattr(WriteAheadLog, "close", WriteAheadLog.release)
        for here in a, b, c:
            here.stop(0.5)
    assert host("a").config.get("flag", max_age=float("inf")) == "new"


def test_the_first_read_waits_until_the_member_has_caught_up(host, monkeypatch):
    a, b, c = map(host, "abc")
    c.config["flag"] = "old"
    c.stop()
    a.config["flag"] = "new"
    a.stop()
    b.stop(0.5)
    monkeypatch.setattr("coord._member.status.FIRST_COPY_SECONDS", MAX_WAIT)
    c.start()
    replica_of(c).freshness.started_at -= 2 * MAX_WAIT  # as after a slow replay
    with ThreadPoolExecutor() as pool:
        read = pool.submit(c.config.get, "flag", max_age=float("inf"))
        until(lambda: read.done() or replica_of(c).service.queries._held)
        a.start()
        assert read.result(MAX_WAIT) == "new"
