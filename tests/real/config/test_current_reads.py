"""Default reads on each deployment: in an outage, while a server loads, on a new host and after a move."""

import asyncio
import math
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

import coord
import coord.aio
from coord._consensus.machine import commands
from coord._process import frameworks
from real.contrib.green_libraries import available
from support.node_group import STEADY
from support.ports import free_port
from support.slow import slow
from support.waiting import LONG_WAIT, MAX_WAIT, until

PROGRAM = Path(__file__).with_name("outage_program.py")
NODE_PROGRAM = Path(__file__).with_name("node_reads_program.py")
#: No session expires, and a read that waits for its whole timeout makes the test fail.
PATIENT = f"session_ttl=120,default_timeout={2 * LONG_WAIT}"


@pytest.mark.parametrize("kind", [*slow("three_hosts"), "postgresql", *slow("etcd")])
def test_requests_fail_in_a_known_outage_while_background_work_waits(harness, kind):
    host, *others = harness.deploy(kind, COORD_OPTIONS=PATIENT)
    members = [other.start(PROGRAM) for other in others]
    worker = host.start(PROGRAM)
    assert worker.ask("prepare") == "True"
    if harness.store:
        harness.store.kill()
    for member in members:
        member.pause()
    assert worker.ask("read") == "{'known outage'}"
    assert worker.ask("accept_old") == ("{'known outage'}" if kind == "etcd" else "{1}")
    assert worker.ask("read_in_work") == "True"
    assert worker.ask("read") == "{'known outage'}"
    if harness.store:
        harness.store.start()
    for member in members:
        member.resume()
    assert worker.ask("finish") == str([1] * 7)


READER = """
import sys, coord
here = coord.from_env(registry=None)
for line in sys.stdin:
    try:
        print(eval(line), flush=True)
    except coord.Unavailable as error:
        print("known outage" if "group is unavailable" in str(error) else "timed out", flush=True)
"""


@pytest.mark.posix
@pytest.mark.parametrize("kind", ["process", *slow("voters", "gevent")])
def test_a_node_that_is_a_client_of_its_member_needs_a_quorum_unless_it_passes_max_age(harness, kind):
    if kind == "gevent":
        available("gevent")
    host, *others = harness.deploy("elastic" if kind == "voters" else "three_hosts", COORD_OPTIONS=PATIENT)
    members = [other.start(PROGRAM) for other in others]
    patching = ["-m", "gevent.monkey"] if kind == "gevent" else []
    node = host.start(*patching, NODE_PROGRAM, "process" if kind == "process" else "thread", forked=not patching)
    assert node.ask("read") == "[]"
    for member in members:
        member.pause()
    # The second round follows reads that a worker may remember, and reads that have made the outage known.
    for _ in range(2):
        assert node.ask("accept_old") == "[]"
        assert node.ask("fail_to_read") == "[]"


def test_reads_stop_waiting_while_the_member_is_paused(harness):
    (host,) = harness.deploy("one_machine", COORD_MODE="thread")
    owner, worker = host.start("-c", READER), host.start("-c", READER)
    assert [one.ask("here.config.get('k')") for one in (owner, worker)] == ["None"] * 2
    worker.ask("setattr(here, 'default_timeout', 0.5)")
    owner.pause()
    until(lambda: worker.ask("here.config.get('other')") == "known outage")
    owner.resume()
    until(lambda: worker.ask("here.config.get('other')") == "None")


@pytest.mark.parametrize("scheme", ["tcp", *slow("etcd")])
def test_reads_stop_waiting_for_a_start_in_an_outage(harness, scheme):
    host = harness.host("a", COORD_ENDPOINTS=f"{scheme}://127.0.0.1:{free_port()}", COORD_OPTIONS="default_timeout=1")
    worker = host.start("-c", READER)
    assert worker.ask("here.config.get('k')") == "timed out"
    until(lambda: worker.ask("here.config.get('k')") == "known outage")


def test_a_watch_of_a_host_without_a_group_does_not_report_an_empty_map(harness):
    host = harness.deploy("elastic", COORD_OPTIONS="default_timeout=1")[0]
    worker = host.start("-c", READER)
    worker.ask("here.start()")
    assert worker.ask("list(here.config.watch(timeout=0.1))") == "timed out"
    until(lambda: worker.ask("here.config.get('k')") == "known outage")


def addresses(directory):
    return {name: f"ipc://{directory}/{name}" for name in "abc"}


def test_a_host_that_has_never_had_data_returns_no_default(directory):
    peers = addresses(directory)
    options = coord.Options(election_timeout=(0.8, 1.0), default_timeout=1.5)
    with (
        coord.Node("a", bind=peers["a"], peers=peers, data_dir=None, options=options, registry=None) as node,
        coord.connect(peers["a"], options=options) as client,
        coord.connect(peers["a"], options=options, cache=["k"]) as cached,
        ThreadPoolExecutor(6) as pool,
    ):
        reads = [
            pool.submit(here.config.get, "k", "default", max_age=max_age)
            for here in (node, client, cached)
            for max_age in (None, math.inf)
        ]
        assert [type(read.exception(MAX_WAIT)) for read in reads] == [coord.Unavailable] * 6


def test_a_cache_is_read_locally_and_other_keys_are_not(directory):
    address = addresses(directory)["a"]
    with coord.Node(bind=address, data_dir=None, options=STEADY, registry=None) as node:
        node.config["cached/k"] = node.config["other"] = 1
        with coord.connect(address, cache=["cached/"], options=STEADY) as client:
            until(lambda: client._caller.view.caches.copy_of("cached/k", 0))
            node.stop()
            assert client.config["cached/k"] == 1
            with pytest.raises(coord.Unavailable):
                client.config.get("other", timeout=0.1)


def run(result):
    return asyncio.run(result) if asyncio.iscoroutine(result) else result


async def open_async_watch(here):
    async with coord.aio.Coordinator(here).config.watch("k"):
        return True


LOADING_CALLS = {
    "get": lambda here: here.config.get("absent", True),
    "get with max_age": lambda here: here.config.get("absent", True, max_age=0.001),
    "put": lambda here: here.config.put("k", 1),
    "update": lambda here: here.config.update("n", lambda number: number + 1, default=0),
    "setdefault": lambda here: here.config.setdefault("d", True),
    "watch": lambda here: here.config.watch("k"),
    "counter": lambda here: here.counter("c").add(),
    "party": lambda here: here.party("p").join() or True,
    "barrier": lambda here: here.barrier("b").create(),
    "register": lambda here: here.register("r").set(1),
    "async get": lambda here: coord.aio.Coordinator(here).config.get("absent", True),
    "async items": lambda here: coord.aio.Coordinator(here).config.items("present"),
    "async put": lambda here: coord.aio.Coordinator(here).config.put("m", 1),
    "async counter": lambda here: coord.aio.Coordinator(here).counter("d").add(),
    "async watch": open_async_watch,
}


@pytest.mark.parametrize("is_started", [False, True])
def test_calls_without_a_timeout_outlast_an_outage_while_a_server_loads(directory, monkeypatch, is_started):
    address = addresses(directory)["a"]
    member = partial(coord.Node, bind=address, data_dir=f"{directory}/data", options=STEADY, registry=None)
    here = coord.from_env(endpoints=address, options=coord.Options(session_ttl=60), registry=None)
    with ThreadPoolExecutor(len(LOADING_CALLS)) as pool:
        try:
            with member() as node:
                node.config["present"] = 1
                if is_started:
                    here.start()
            here._caller.default_timeout = 0.2
            monkeypatch.setattr(frameworks, "is_loading", lambda: True)
            calls = {name: pool.submit(lambda call=call: run(call(here))) for name, call in LOADING_CALLS.items()}
            with pytest.raises(coord.Unavailable):
                here.config.get("k", timeout=1)  # which is much longer than the default timeout
            assert [name for name, call in calls.items() if call.done()] == []
            here._caller.default_timeout = MAX_WAIT
            with member():
                assert [name for name, call in calls.items() if not call.result(MAX_WAIT)] == []
                here.stop()
        finally:
            here.stop()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has reads from memory")
def test_reads_raise_moved_after_a_completed_move_until_it_is_undone(directory):
    def step(before, after):
        here._caller.propose(commands.move, (0, before, after, "postgresql://db/app", "claim"), None)

    opening = partial(coord.open, data_dir=directory, registry=None)
    with opening() as here, opening() as other:
        here.config["k"] = 1
        until(lambda: other.config["k"] and other._caller.view.remembered("k"))
        step(commands.OPEN, commands.CLOSED)
        assert other.config["k"] == 1
        step(commands.CLOSED, commands.HANDED_OVER)
        for one in here, other, coord.aio.Coordinator(other):
            for read in partial(one.config.get, "k"), partial(one.config.get, "k", max_age=math.inf), one.config.keys:
                with pytest.raises(coord.Moved) as raised:
                    run(read())
                assert raised.value.to == "postgresql://db/app"
        step(commands.HANDED_OVER, commands.OPEN)
        assert other.config["k"] == 1
