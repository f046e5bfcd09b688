"""Functions that each cause one problem in a new group."""

import asyncio
import errno
import itertools
import json
import shutil
import signal
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from typing import NamedTuple
from urllib.parse import urlsplit

import pytest

import coord
import coord.aio
from coord._consensus.storage.files import OsFiles
from coord._features.calls.caller import caller_of
from coord._member.replica import member_of
from real.reporting.full_stores import refusing_writes
from real.reporting.sites import EMBEDDED, OPTIONS, RARELY, fail, set_thresholds
from support import databases
from support.etcd_servers import Etcd
from support.node_group import Group
from support.ports import free_port
from support.tcp_proxy import TcpProxy
from support.waiting import MAX_WAIT, until

_LARGE_VALUE = "x" * 60_000
#: The grant delay depends on these options, and must outlast the test.
_LONG_SESSIONS = replace(OPTIONS, session_ttl=300.0, session_grace=600.0)


class Caused(NamedTuple):
    #: The coordinator whose report must cover the problem.
    observer: coord.Coordinator
    #: The problem's name.
    name: str
    #: Called before each check, for a cause that needs repeating. It may raise CoordError.
    sustain: Callable[[], object] = lambda: None


# -- members


def _three_members(site):
    """Start a group whose commands use member a."""
    group = Group(str(site.directory), durable=True, options=OPTIONS, heartbeat=0.1, election_timeout=(0.5, 1.0))
    site.callback(group.close)
    site.data_dir = site.directory / "a.data"
    group.start()
    for node in group.nodes.values():
        until(lambda node=node: sum(bool(one.incarnation) for one in node.status().members) == 3, "three members")
    return group


def _make_b_lead(group):
    if (leader := group.nodes["b"].status().leader) not in (None, "b"):
        group.nodes[leader].cluster.transfer_leadership("b", timeout=5)


def stopped_member(site, monkeypatch):
    group = _three_members(site)
    group.stop("c")
    return Caused(group.nodes["a"], "c")


def partitioned_member(site, monkeypatch):
    node = _three_members(site).nodes["a"]
    node.cut_off()
    return Caused(node, node.group)


def disconnected_followers(site, monkeypatch):
    monkeypatch.setattr("coord._member.survey._CUT_SECONDS", 0.0)
    group = _three_members(site)
    loop = caller_of(group.nodes["a"]).loop
    monitor = member_of(loop).peer_monitor

    def disconnect():
        _make_b_lead(group)
        loop.call(lambda: monitor.set_peers({"b": member_of(loop).joining.peers()["b"]}), MAX_WAIT)

    return Caused(group.nodes["a"], "a and c", disconnect)


def restarting_member(site, monkeypatch):
    group = _three_members(site)
    survey = member_of(caller_of(group.nodes["a"]).loop).survey
    until(lambda: "c" in survey.facts()["clocks"])
    for count in 1, 2, 3:
        group.stop("c")
        group.start("c")
        until(lambda count=count: survey.facts()["restarts"].get("c") == count)
    return Caused(group.nodes["a"], "c")


def wrong_clock(site, monkeypatch):
    monkeypatch.setattr("coord._member.survey._SECONDS_PER_PEER", 0.0)
    group = _three_members(site)
    member_of(caller_of(group.nodes["c"]).loop).survey._wall_clock = lambda: time.time() + 600
    return Caused(group.nodes["a"], "c")


def lost_data_directory(site, monkeypatch):
    group = _three_members(site)
    group.stop("c")
    shutil.rmtree(site.directory / "c.data")
    group.start("c")
    return Caused(group.nodes["a"], "c")


def dropped_large_frames(site, monkeypatch):
    monkeypatch.setattr("coord._member.assessments._LAG_SECONDS", 0.0)
    group = _three_members(site)
    network = group.nodes["c"].network
    receive = network.receive
    network.receive = lambda limit: [one for one in receive(limit) if len(one[1]) < len(_LARGE_VALUE)]

    def write():
        _make_b_lead(group)
        group.nodes["b"].config.put("large", _LARGE_VALUE, timeout=5)

    return Caused(group.nodes["a"], "c", write)


def leader_without_assessments(site, monkeypatch):
    monkeypatch.setattr("coord._member.assessments.Assessments.on_request", lambda *arguments: None)
    group = _three_members(site)
    return Caused(group.nodes["a"], group.nodes["a"].group, lambda: _make_b_lead(group))


def full_disk(site, monkeypatch):
    def create_unless_full(files, path, size, create=OsFiles.create):
        if not site.ending.is_set():
            raise OSError(errno.ENOSPC, "No space left on device")
        return create(files, path, size)

    def use_reserved_space():
        for _ in range(20):
            web.config.put("large", _LARGE_VALUE, timeout=0.2)

    web = site.join("web")
    web.config["started"] = True
    monkeypatch.setattr(OsFiles, "create", create_unless_full)
    return Caused(web, "host", use_reserved_space)


# -- the group


def lost_connection(site, monkeypatch):
    if site.backend == EMBEDDED:
        address = f"ipc://{site.directory}/a"
        node = coord.Node(
            "a", bind=address, peers={"a": address}, data_dir=None, group=site.group, options=OPTIONS, registry=None
        )
        disconnect = site.enter_context(node).stop
    else:
        port = urlsplit(site.address).port
        proxy = site.enter_context(closing(TcpProxy(port)))
        address = site.address.replace(f":{port}", f":{proxy.port}")

        def disconnect():
            proxy.target = None
            proxy.reset()

    client = coord.connect(address, group=site.group, options=OPTIONS, timeout=MAX_WAIT)
    site.callback(client.stop, 0.2)
    until(lambda: not json.loads(client.health().report())["problems"], "a healthy group")
    disconnect()
    return Caused(client, site.group)


def full_quota(site, monkeypatch):
    web = site.join("web", options=replace(OPTIONS, max_keys=10))
    keys = map(str, itertools.count())
    with pytest.raises(coord.QuotaExceeded, match="max_keys"):
        until(lambda: web.config.put(next(keys), 1) and False, "a full quota")
    return Caused(web, site.group)


def full_database(site, monkeypatch):
    web = site.join("web")
    site.enter_context(refusing_writes(site))
    return Caused(web, site.group, lambda: web.config.put("flag", 1, timeout=0.1))


def unreadable_jobs(site, monkeypatch):
    def time_out(config):
        raise coord.Unavailable("The read timed out.")

    # A real outage would also prevent the rest of the report, which makes the group `unreachable` instead.
    monkeypatch.setattr("coord._extensions.dashboard.job_cache.read_failures", time_out)
    return Caused(site.join("web"), site.group)


def unfinished_move(site, monkeypatch):
    web = site.join("web")
    site.request_lock(web, "ledger")
    etcd = site.enter_context(Etcd(1, "--unsafe-no-fsync"))
    return Caused(web, site.group, lambda: site.run("move", "--to", etcd.address, "--wait", "0"))


def new_elastic_group(site, monkeypatch):
    address = f"tcp://127.0.0.1:{free_port()}"
    options = replace(_LONG_SESSIONS, heartbeat=0.1, election_timeout=(0.5, 1.0))  # shortens the search for peers
    return Caused(site.join("web", options=options, bind=address, seeds=[address], voters=3, expect=1), site.group)


def restarted_database(site, monkeypatch):
    server = site.enter_context(databases.Postgres(template=databases.template()))
    site.address = f"postgresql://app@127.0.0.1:{server.port}/one"
    web = site.join("web", options=_LONG_SESSIONS)
    web.config["started"] = True
    server.stop(signal.SIGINT)
    server.start()
    return Caused(web, site.group, lambda: web.config.get("started", linearizable=True))


# -- the application's work


def failed_job(site, monkeypatch):
    web = site.join("web")
    with pytest.raises(OSError, match="offline"):
        web.once("invoice", key="monday")(fail)()
    return Caused(web, "invoice")


def failed_key(site, monkeypatch):
    web = site.join("web")
    with pytest.raises(OSError, match="offline"):
        web.once("charge", lock_per_key=True)(fail)(key="order-1")
    return Caused(web, "charge")


def failed_hook(site, monkeypatch):
    web = site.join("web")
    web.on_leader(lambda leadership: fail())
    return Caused(web, "election 'leader'")


def blocked_event_loop(site, monkeypatch):
    monkeypatch.setattr("coord.aio.blocked_loops._CHECK_SECONDS", 0.05)
    web = site.join("web")

    async def block(leadership):
        site.ending.wait()

    election = coord.aio.Coordinator(web).election("leader")
    threading.Thread(target=asyncio.run, args=[election.run(block)], daemon=True).start()
    return Caused(web, "election 'leader'")


def two_services(site, monkeypatch):
    web = site.join("web")
    web.on_leader(id)
    site.join("worker").on_leader(repr)
    return Caused(web, "election 'leader'")


def failed_shard(site, monkeypatch):
    web = site.join("web")
    web.shards("mail", count=1).on_assigned(lambda shard: fail())
    return Caused(web, "shards 'mail'")


def paused_job(site, monkeypatch):
    web = site.join("web")
    web.schedule("cleanup", RARELY)(lambda: None).pause()
    return Caused(web, "cleanup")


def abandoned_schedule(site, monkeypatch):
    web = site.join("web")
    with site.join("worker") as worker:
        worker.schedule("digest", RARELY)(lambda: None).trigger(timeout=MAX_WAIT)
    return Caused(web, "digest")


def abandoned_shards(site, monkeypatch):
    web = site.join("web")
    started = threading.Event()
    with site.join("worker") as worker:
        worker.shards("mail", count=1).on_assigned(lambda shard: (started.set(), shard.stopping.wait()))
        assert started.wait(MAX_WAIT)
    return Caused(web, "mail")


def abandoned_election(site, monkeypatch):
    set_thresholds(monkeypatch, VACANT_SECONDS=0.0)
    monkeypatch.setattr("coord._backends.postgres.election_history._BRIEF_TERM_SECONDS", 0.0)
    web = site.join("web")
    with web.election("beat").lead(MAX_WAIT):
        # A process remembers only the elections that it has reported.
        until(lambda: json.loads(web.health().report()).get("elections"), "a report of the election")
    return Caused(web, "election 'beat'")


def fast_rollout(site, monkeypatch):
    set_thresholds(monkeypatch, VACANT_SECONDS=0.0)
    monkeypatch.setattr("coord._backends.postgres.election_history._BRIEF_TERM_SECONDS", 0.0)
    with site.join("old") as old, old.election("beat").lead(MAX_WAIT):
        pass
    return Caused(site.join("new"), "election 'beat'")


def hung_run(site, monkeypatch):
    monkeypatch.setattr("coord._reporting.work_problems.LATE_SECONDS", 0)
    web = site.join("web")
    started = threading.Event()
    web.schedule("sync", 1)(lambda: (started.set(), site.ending.wait()))
    assert started.wait(MAX_WAIT)
    return Caused(web, "sync")


def hung_item(site, monkeypatch):
    web = site.join("web")
    web.schedule_set("reports")(lambda item: site.ending.wait()).set("sales", 1)
    return Caused(web, "reports")


def waiting_caller(site, monkeypatch):
    set_thresholds(monkeypatch, LONG_WAIT_SECONDS=0.0)
    web = site.join("web")
    site.request_lock(web, "printer")
    site.request_lock(site.join("worker"), "printer")
    return Caused(web, "printer")


def timed_out_callers(site, monkeypatch):
    set_thresholds(monkeypatch, LONG_WAIT_SECONDS=0.0)
    web = site.join("web")
    site.request_lock(web, "printer")
    lock = site.join("worker").lock("printer", timeout=0.1)

    def time_out():
        with suppress(coord.LockTimeout), lock:
            pytest.fail("the lock has two holders")
        # A request that is still queued would be listed as a waiter.
        until(lambda: not web.lock("printer").describe().waiting, "an empty queue")

    for _ in range(2):
        with suppress(coord.Unavailable):
            time_out()
    return Caused(web, "printer", time_out)
