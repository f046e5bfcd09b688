"""Starting, stopping and restarting a node: its data, its leadership and its resources."""

import os
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import CollectorRegistry

import coord
from coord._concurrency.threads import Waiter
from coord._consensus.machine.commands import WINDOW
from coord._member import snapshots
from coord._member.replica import member_of
from coord._platform.clock import clock
from support.node_group import QUICK, STEADY, Group, converged
from support.process_resources import coord_threads, needs_proc, open_files, run
from support.waiting import MAX_WAIT, until

IMPORT = """
import os, threading
before = set(os.listdir("/proc/self/fd"))
import coord
import coord._entry_points.node
made = [coord.Node(), coord.Node("a", bind="tcp://127.0.0.1:0", data_dir="/nonexistent/x")]
assert threading.enumerate() == [threading.main_thread()], threading.enumerate()
assert set(os.listdir("/proc/self/fd")) == before
print("nothing")
"""


@needs_proc
def test_importing_and_constructing_start_nothing() -> None:
    done = run(IMPORT)
    assert (done.stdout, done.stderr) == ("nothing\n", "")


def test_a_process_may_end_without_stopping_its_node(directory: str) -> None:
    """The writes of the process are still durable."""
    script = """
import coord, sys
node = coord.Node(data_dir=sys.argv[1]).start()
node.config["k"] = node.config.get("k", 0) + 1
node.config.watch(callback=lambda event: None)
print(node.config["k"])
"""
    for count in (1, 2):
        done = run(script, f"{directory}/data")
        assert (done.returncode, done.stdout, done.stderr) == (0, f"{count}\n", "")


def test_a_node_in_memory_leaves_no_thread_and_no_data() -> None:
    node = coord.Node(registry=None)
    with node.start() as started:
        assert started is node
        node.config["k"] = 1
    until(lambda: coord_threads() == [], "the node's threads to end")
    with coord.Node(registry=None) as node:
        assert node.config.get("k") is None


FEW_DESCRIPTORS = """
import logging, os, resource, sys, threading
import coord
warned = threading.Event()
class Handler(logging.Handler):
    def emit(self, record):
        if "descriptors" in record.getMessage():
            print(record.getMessage())
            warned.set()
logging.getLogger().addHandler(Handler())
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
with coord.Node("a", bind="tcp://127.0.0.1:0", registry=None) as node:
    node.config["k"] = 1
    print("started")
    while not warned.wait(0.05):
        while (newest := os.dup(1)) < 230:
            pass
        os.close(newest)
"""


def test_a_low_file_descriptor_limit_is_reported_only_when_they_run_low() -> None:
    done = run(FEW_DESCRIPTORS)
    assert done.returncode == 0, done.stderr
    started, warning = done.stdout.splitlines()
    assert started == "started"
    assert "of 256 are in use" in warning
    assert "ulimit -n" in warning


@needs_proc
def test_many_restarts_leak_nothing(directory: str) -> None:
    def start_and_stop(number: int) -> None:
        data_dir = f"{directory}/data" if number % 2 else None
        with coord.Node("a", bind=f"ipc://{directory}/a", data_dir=data_dir, registry=CollectorRegistry()) as node:
            node.config.watch(callback=lambda event: None)
            node.config.put_async("k", number).result(MAX_WAIT)

    start_and_stop(0)
    start_and_stop(1)
    files = open_files()
    for number in range(20):
        start_and_stop(number)
        until(lambda: coord_threads() == [], "the node's threads to end")
    assert open_files() == files
    assert not os.path.exists(f"{directory}/a")


def test_data_outlives_the_node(directory: str) -> None:
    with coord.Node(data_dir=f"{directory}/data", registry=None) as node:
        revision = node.config.put("k", {"a": [1]})
        node.config.put("owned", 1, ephemeral=True)
        state = node.status()
    with coord.Node(data_dir=f"{directory}/data", registry=None) as again:
        assert again.config.entry("k") == coord.Entry("k", {"a": [1]}, revision, revision, 1, 0)
        assert "owned" not in again.config
        assert again.status().cluster_id == state.cluster_id
        assert again.config.put("k", 2) > revision
        with pytest.raises(coord.IdentityError, match="in use"):
            coord.Node(data_dir=f"{directory}/data", registry=None).start()
        assert again.config["k"] == 2


def test_a_start_that_fails_leaves_nothing(directory: str) -> None:
    with coord.Node("a", bind=f"ipc://{directory}/a", registry=None) as first:
        second = coord.Node("a", bind=f"ipc://{directory}/a", data_dir=f"{directory}/data", registry=None)
        with pytest.raises(coord.ConfigurationError):
            second.start()
        assert coord_threads() == ["coord-a"]
        second.stop()
        first.config["k"] = 1
    with second as again:
        again.config["k"] = 1


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        ({"name": "a b"}, "name="),
        ({"name": ""}, "name="),
        ({"group": ""}, "group="),
        ({"bind": "10.0.0.1:7400"}, "bind"),
        ({"name": "a", "bind": "tcp://0.0.0.0:7400"}, "insecure=True"),
        ({"peers": {"a": "tcp://127.0.0.1:7400"}}, "name is missing"),
        ({"name": "a", "peers": {"b": "tcp://127.0.0.1:7400"}}, "does not name this member"),
        ({"name": "a", "peers": {x: f"tcp://127.0.0.1:740{i}" for i, x in enumerate("abc")}}, "bind is missing"),
        ({"name": "a", "peers": dict.fromkeys("abc", "tcp://127.0.0.1:7400"), "bind": "ipc:///x"}, "more than one"),
    ],
    ids=str,
)
def test_settings_are_checked_at_construction(arguments: dict[str, Any], says: str) -> None:
    with pytest.raises(coord.ConfigurationError, match=r"=|:") as caught:
        coord.Node(**arguments)
    assert says in str(caught.value)


@pytest.mark.parametrize("load", [0, 3000])
def test_stop_is_quick_and_answers_every_call(load: int) -> None:
    node = coord.Node(registry=None).start()
    futures = [node.config.put_async("k", number) for number in range(load)]
    started = clock()
    node.stop(timeout=10 * MAX_WAIT)
    assert clock() - started < MAX_WAIT
    outcomes = {type(future.exception(0)) for future in futures}
    assert outcomes <= {type(None), coord.ClosedError, coord.OutcomeUnknown}


def test_stop_under_load_reports_the_true_outcome_of_each_write(directory: str) -> None:
    """Acknowledged writes are durable, and writes that raised `ClosedError` have no effect."""
    node = coord.Node(data_dir=f"{directory}/data", registry=None).start()
    certain: dict[str, bool] = {}

    def work(name: str) -> None:
        for number in range(10**6):
            key = f"{name}/{number}"
            try:
                node.config[key] = 1
                certain[key] = True
            except coord.ClosedError:
                certain[key] = False
                return
            except coord.OutcomeUnknown:
                return

    threads = [threading.Thread(target=work, args=(f"t{number}",)) for number in range(8)]
    for thread in threads:
        thread.start()
    until(lambda: len(certain) > 100, "some writes")
    stoppers = [threading.Thread(target=node.stop) for _ in range(4)]
    for thread in stoppers:
        thread.start()
    for thread in [*stoppers, *threads]:
        thread.join(MAX_WAIT)
        assert not thread.is_alive()
    with coord.Node(data_dir=f"{directory}/data", registry=None) as again:
        found = again.config.snapshot()
    assert {key for key, there in certain.items() if there} - found.keys() == set()
    assert {key for key, there in certain.items() if not there} & found.keys() == set()


def held_up(node: coord.Node) -> threading.Event:
    """Block the background thread at the end of an iteration, until the returned event is set."""
    gate, waiting = threading.Event(), threading.Event()

    def wait() -> bool:
        waiting.set()
        return gate.wait(MAX_WAIT)

    loop = node._caller.running_loop()
    loop.call(lambda: loop._conditions.add((wait, Waiter())), MAX_WAIT)
    assert waiting.wait(MAX_WAIT)
    return gate


def test_writes_submitted_before_the_stop_complete(directory: str) -> None:
    node = coord.Node(data_dir=f"{directory}/data", registry=None).start()
    gate = held_up(node)
    futures = [node.config.put_async(f"k{number}", number) for number in range(10)]
    stopper = threading.Thread(target=node.stop)
    stopper.start()
    until(lambda: not node._caller.running_loop().running, "the stop")
    gate.set()
    stopper.join()
    assert [future.exception(0) for future in futures] == [None] * 10
    with coord.Node(data_dir=f"{directory}/data", registry=None) as again:
        assert len(again.config) == 10


def test_writes_that_wait_for_the_window_get_a_definite_outcome_at_the_stop() -> None:
    """Writes that wait for room in the window of in-flight commands get it while the session closes.

    A write that is too late has no effect.
    """
    node = coord.Node(registry=None).start()
    gate = held_up(node)
    futures = [node.config.put_async("k", number) for number in range(WINDOW)]
    outcomes: list[type[BaseException] | None] = []

    def work(number: int) -> None:
        try:
            node.config[f"k{number}"] = number
            outcomes.append(None)
        except coord.CoordError as error:
            outcomes.append(type(error))

    threads = [threading.Thread(target=work, args=(number,)) for number in range(20)]
    for thread in threads:
        thread.start()
    until(lambda: node._caller.running_loop().engine.numbering.waiting == 20, "the waiting threads")
    stopper = threading.Thread(target=node.stop)
    stopper.start()
    until(lambda: not node._caller.running_loop().running, "the stop")
    gate.set()
    for thread in [stopper, *threads]:
        thread.join(MAX_WAIT)
    assert [future.exception(0) for future in futures] == [None] * WINDOW
    assert len(outcomes) == 20
    assert set(outcomes) <= {None, coord.ClosedError}


def test_stop_does_not_pause_once_its_session_has_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    """A pause would slow down every stop."""
    pauses: list[float] = []
    with coord.Node("a", registry=None) as node:
        loop = node._caller.running_loop()
        poll = loop.transport.poll

        def watch(seconds: float) -> None:
            if not loop.engine.session_open:
                pauses.append(seconds)
            poll(seconds)

        monkeypatch.setattr(loop.transport, "poll", watch)
    assert not any(pauses)


def test_wait_raises_the_error_that_stopped_the_node() -> None:
    with coord.Node(registry=None) as node:
        loop = node._caller.running_loop()
        loop.post(lambda: loop.engine.end(coord.StorageError("the disk went away")))
        with pytest.raises(coord.StorageError):
            node.wait(MAX_WAIT)


def test_stop_from_a_callback() -> None:
    node = coord.Node(registry=None).start()
    stopped = threading.Event()

    def stop(_: object) -> None:
        node.stop()
        stopped.set()

    node.config.watch(callback=stop)
    node.config["k"] = 1
    assert stopped.wait(MAX_WAIT)
    until(lambda: coord_threads() == [], "the end of the callback's thread")


def test_stop_does_not_wait_for_a_stuck_callback_beyond_its_timeout(alone: coord.Node) -> None:
    entered, gate = threading.Event(), threading.Event()

    def stuck(_: object) -> None:
        entered.set()
        gate.wait(MAX_WAIT)

    alone.config["k"] = 1
    alone.config.watch(callback=stuck)
    assert entered.wait(MAX_WAIT)
    started = clock()
    alone.stop(timeout=0.3)
    assert clock() - started < MAX_WAIT / 2
    gate.set()
    until(lambda: coord_threads() == [], "the end of the callback's thread")


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_stop_without_a_quorum_returns_and_ends_every_wait(three: Group) -> None:
    lone = three.followers()[0]
    three.stop(*[name for name in three.nodes if name != lone.name])
    until(lambda: lone.status().leader is None, "the member to notice the loss of its leader")
    calls: list[Callable[[], Any]] = [
        lambda: lone.config.put("k", 1, timeout=10 * MAX_WAIT),
        lambda: lone.config.get("k", linearizable=True, timeout=10 * MAX_WAIT),
        lambda: lone.config.get("k", min_revision=10**9, timeout=10 * MAX_WAIT),
        lambda: lone.config.update("k", lambda value: 1, timeout=10 * MAX_WAIT),
        lambda: list(lone.config.watch("k")),
        lambda: lone.config.put_async("k", 1, timeout=10 * MAX_WAIT).result(MAX_WAIT),
    ]
    raised: list[type[BaseException]] = []

    def work(call: Callable[[], Any]) -> None:
        try:
            call()
        except coord.CoordError as error:
            raised.append(type(error))

    threads = [threading.Thread(target=work, args=(call,)) for call in calls]
    for thread in threads:
        thread.start()
    until(lambda: len(lone._caller.running_loop().engine.numbering) == 2, "the writes")
    three.stop(lone.name)
    for thread in threads:
        thread.join(MAX_WAIT)
    assert raised == [coord.ClosedError] * len(calls)


FORK = Path(__file__).with_name("programs") / "fork_with_node.py"


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_gets_forked_error_and_does_not_lock_the_directory(directory: str) -> None:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
    process = subprocess.Popen(
        [sys.executable, "-W", "ignore", FORK, directory],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=environment,
    )
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == "forked\n"
        assert process.wait(MAX_WAIT) == 0
        # The child is still running, because its stdin is open.
        with coord.Node("a", bind=f"ipc://{directory}/a", data_dir=f"{directory}/data", registry=None) as again:
            assert again.config["k"] == 2
    finally:
        process.communicate(timeout=20)


def test_a_write_after_the_leaders_stop_needs_no_election_timeout(make_group: Callable[..., Group]) -> None:
    group = make_group(election_timeout=(2 * MAX_WAIT - 1, 2 * MAX_WAIT), session_ttl=4 * MAX_WAIT)
    group.start()
    leader = group.leader()
    other = group.followers()[0]
    other.config["k"] = 0
    term = leader.status().term
    group.stop(leader.name)
    other.config.put("k", 1, timeout=MAX_WAIT)
    assert other.status().term > term


def test_a_group_grows_from_two_to_three(make_group: Callable[..., Group]) -> None:
    group = make_group(durable=True, expect=2)
    group.start("a")
    with pytest.raises(coord.Unavailable, match="b, c"):
        group.nodes["a"].config.put("k", 0, timeout=0.3)
    group.start("b")
    for number in range(50):
        group.nodes["a"].config["k"] = number
    group.start("c")
    late = group.nodes["c"]
    assert late.config.get("k", linearizable=True) == 49
    late.config["from c"] = 1
    assert group.nodes["b"].config.get("from c", linearizable=True) == 1
    converged(*group.nodes.values())


def test_a_restart_of_all_members_keeps_the_data(make_group: Callable[..., Group]) -> None:
    group = make_group(options=STEADY, durable=True)
    group.start()
    group.leader()
    for number in range(30):
        group.nodes["abc"[number % 3]].config[f"k{number}"] = number
    cluster_id = group.nodes["a"].status().cluster_id
    revision = group.nodes["a"].config.entry("k29", linearizable=True)
    group.stop()
    group.start()
    leader = group.leader()
    assert leader.config.entry("k29", linearizable=True) == revision
    assert leader.config.snapshot() == {f"k{number}": number for number in range(30)}
    assert leader.status().cluster_id == cluster_id
    for node in group.nodes.values():
        node.config[f"{node.name} is back"] = True
    converged(*group.nodes.values())


@pytest.mark.parametrize("durable", [True, False])
def test_a_member_that_is_behind_the_compacted_log_gets_a_snapshot(
    make_group: Callable[..., Group], durable: bool
) -> None:
    group = make_group(options=STEADY, durable=durable, expect=2, snapshot_entries=25, snapshot_chunk_bytes=1024)
    group.start("a", "b")
    leader = group.leader()
    for number in range(200):
        leader.config[f"k{number % 40}"] = "x" * 100 + str(number)
    until(lambda: leader.status().first_index > 100, "the log to be compacted")
    group.start("c")
    late = group.nodes["c"]
    late.config["c"] = 1
    assert late._caller.running_loop().engine.counters.snapshots_installed >= 1
    assert late.config.get("k39") == "x" * 100 + "199"
    assert len(late.config) == 41
    # The hash is not compared with a later status, because a hash report may be applied in between.
    assert converged(*group.nodes.values())


def test_a_member_restarts_from_its_own_snapshot(directory: str) -> None:
    options = coord.Options(snapshot_entries=20)
    for restarts in range(3):
        with coord.Node(data_dir=f"{directory}/data", options=options, registry=None) as node:
            assert len(node.config) == 10 * min(restarts, 1)
            if restarts:
                assert node.config["k9"] == 99
            for number in range(100):
                node.config[f"k{number % 10}"] = number
            until(lambda node=node: node.status().first_index > 20, "the log to be compacted")


def test_metrics_are_registered_at_the_start_and_removed_at_the_stop(directory: str) -> None:
    registry = CollectorRegistry()
    with coord.Node("m", registry=registry) as node:
        node.config["k"] = 1
        assert any(metric.name.startswith("coord") for metric in registry.collect())
    assert list(registry.collect()) == []


def test_nodes_of_different_groups_share_a_process(directory: str) -> None:
    with coord.Node(group="one", registry=None) as one, coord.Node(group="two", registry=None) as two:
        one.config["k"], two.config["k"] = 1, 2
        assert (one.config["k"], two.config["k"]) == (1, 2)
        assert one.status().cluster_id != two.status().cluster_id


def test_after_a_clean_stop_nothing_is_applied_again(directory: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord._member.snapshots._LAST_SECONDS", MAX_WAIT)
    options = coord.Options(snapshot_entries=1 << 20, history_revisions=0)
    node = coord.Node(data_dir=f"{directory}/data", options=options, registry=None).start()
    for future in [node.config.put_async("k", number) for number in range(snapshots._LAST_ENTRIES)]:
        future.result(MAX_WAIT)
    node.stop(MAX_WAIT)
    with coord.Node(data_dir=f"{directory}/data", options=options, registry=None) as again:
        assert again.config["k"] == snapshots._LAST_ENTRIES - 1
        assert again._caller.loop is not None
        assert member_of(again._caller.loop).counters.entries_applied < snapshots._LAST_ENTRIES / 2
