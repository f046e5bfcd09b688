"""A healthy process logs only a few lines, and an outage is logged once for each cause, and again at its end."""

import io
import logging
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
from coord._client.outage import Outage
from coord._features.calls import outage_monitor
from coord._lifecycle import serving
from coord._logs import logs
from real.contrib.fixtures import directory  # noqa: F401
from support.pages import without_load_warnings
from support.ports import free_port
from support.server import run
from support.waiting import MAX_WAIT, until

HEALTHY = """
import logging, sys, threading
import coord

logging.basicConfig(level=logging.INFO, stream=sys.stdout)
here = coord.from_env(data_dir="data", metrics=int(sys.argv[1]), options=coord.Options(session_ttl=300))
started = threading.Barrier(5)
listed = threading.Event()
logging.getLogger("coord.jobs").addFilter(lambda record: listed.set() or True)
here.schedule("report", "0 2 29 2 *")(lambda: None)
here.on_leader(lambda leadership: (yield started.wait()))
here.shards("items", count=3).on_assigned(lambda shard: (started.wait(), shard.stopping.wait()))
with here.lock("migrate"):
    pass
here.start()
started.wait()
listed.wait()
"""


def test_a_healthy_process_logs_its_deployment_and_its_leadership(directory):  # noqa: F811
    log = run("-c", HEALTHY, str(free_port()), directory=directory)
    lines = without_load_warnings(log).splitlines()
    (scheduled,) = [line for line in lines if "Scheduled: 'report' (0 2 29 2 *, UTC)" in line]
    deployment, elected, resigned = [line for line in lines if line != scheduled]
    assert "this process is part of a single-machine group" in deployment
    assert "elected leader of 'leader'" in elected
    assert "no longer leads 'leader'" in resigned


def test_a_client_logs_the_start_and_the_end_of_an_outage(tmp_path, caplog, monkeypatch):
    address = f"tcp://127.0.0.1:{free_port()}"
    monkeypatch.setattr(outage_monitor, "OUTAGE_SECONDS", 0.5)
    monkeypatch.setattr(outage_monitor, "_STARTUP_SECONDS", 0.5)
    settings = {"bind": address, "data_dir": tmp_path, "registry": None}
    with coord.Node(**settings) as member, coord.connect(address, name="shop") as client:
        member.stop()
        until(lambda: "cannot use its group: no member of group 'coord' can be reached" in caplog.text)
        with (
            pytest.raises(coord.LockTimeout, match="The group is unavailable: no member"),
            client.lock("a", timeout=0.1),
        ):
            pass
        with coord.Node(**settings):
            until(lambda: "shop: its group is available again" in caplog.text)


def test_each_cause_is_logged_once_per_outage(caplog):
    outage = Outage("the store")
    for causes in ["down for 1.5 s", "down for 12 s", "wrong password", "down for 20 s"], [], ["wrong password"]:
        for cause in causes:
            outage.report("a", cause)
        outage.end("a")
    assert [message.partition(". ")[0] for message in caplog.messages if "the store" in message] == [
        "a: cannot use the store: down for 1.5 s",
        "a: still cannot use the store: wrong password.",
        "a: the store is available again.",
        "a: cannot use the store: wrong password",
        "a: the store is available again.",
    ]


def test_unserved_work_is_not_reported_during_the_wait_for_a_migration_and_is_retracted(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(serving, "UNSERVED_SECONDS", 0.3)
    here = coord.from_env(data_dir=tmp_path, registry=None)
    with coord.open(data_dir=tmp_path, registry=None) as other, ThreadPoolExecutor() as pool:
        with other.lock("migrate"):
            waiting = pool.submit(lambda: here.lock("migrate").acquire().release())
            until(lambda: other.lock("migrate").describe().waiting)
            here.on_leader(lambda leadership: (yield))
            time.sleep(3)  # several checks
            assert "No process serves" not in caplog.text
        waiting.result()
        until(lambda: "No process serves election 'leader'" in caplog.text)
        with here:
            until(lambda: "A process now serves election 'leader'" in caplog.text)


def test_a_closed_stream_is_skipped(monkeypatch, capsys):
    streams = [io.StringIO(), io.StringIO()]
    monkeypatch.setattr(logging.getLogger("coord"), "handlers", list(map(logging.StreamHandler, streams)))
    streams[0].close()
    logs.Log("coord.host").warning("stopping")
    logs.flush(MAX_WAIT)
    assert streams[1].getvalue().count("stopping") == 1
    assert "Logging error" not in capsys.readouterr().err


def test_a_new_session_of_an_unhealthy_process_is_not_logged_as_a_recovery(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("coord._features.calls.outage_monitor.OUTAGE_SECONDS", 0.0)
    monkeypatch.setattr("coord._client.loop._PERIODIC_SECONDS", 0.05)
    options = coord.Options(session_ttl=2.0, election_timeout=(0.75, 1.0))
    with coord.Node(data_dir=tmp_path, options=options, registry=None) as node:
        node.session.beat(0.01)
        until(lambda: "missed session.beat()" in caplog.text)
        sessions = set()
        until(lambda: sessions.add(node.session.id) or len(sessions - {None, 0}) == 3, "two new sessions")
        assert "available again" not in caplog.text.partition("missed session.beat()")[2]
        node.session.beat(float("inf"))
        until(lambda: "available again" in caplog.text)
