"""A client of a real group: its lifecycle, errors and reads, and its locks while members fail."""

import math
import os
import signal
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

import coord
from coord._features.calls import local_view
from coord._platform.clock import clock
from real.client.group import ClientGroup, PartitionableClient
from support.node_group import QUICK, STEADY, await_renewal
from support.waiting import MAX_WAIT, until

NOWHERE = "tcp://127.0.0.1:9"


# ---------------------------------------------------------------------------------------------------------------------
# Lifecycle.


def test_connect_gives_a_client_that_is_attached(three: ClientGroup) -> None:
    three.leader()
    with coord.connect(list(three.peers.values()), options=STEADY, name="worker-17") as client:
        assert isinstance(client, coord.Client) and client.home in three.peers
        client.config["k"] = 1
        assert {node.config.get("k", linearizable=True) for node in three.nodes.values()} == {1}
    with pytest.raises(coord.ClosedError):
        client.config["k"] = 2


def test_one_address_is_enough(three: ClientGroup) -> None:
    three.leader()
    client = three.client(addresses=three.peers["a"])
    client.config["k"] = 1
    three.stop("a")
    assert client.config.get("k", linearizable=True, timeout=MAX_WAIT) == 1, "the client did not find another member"


def test_the_error_lists_the_addresses_if_no_member_responds() -> None:
    started = time.monotonic()
    with pytest.raises(coord.Unavailable, match=NOWHERE) as caught:
        coord.connect([NOWHERE, "ipc:///nowhere/at/all"], timeout=1.0)
    assert "ipc:///nowhere/at/all" in str(caught.value)
    assert time.monotonic() - started < MAX_WAIT
    assert not [thread for thread in threading.enumerate() if thread.name.startswith("coord-vm")]


def test_another_groups_members_are_an_identity_error(three: ClientGroup) -> None:
    three.leader()
    with pytest.raises(coord.IdentityError, match="another") as caught:
        coord.connect(list(three.peers.values()), group="other", options=STEADY, timeout=MAX_WAIT)
    assert "'other'" in str(caught.value)


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        ({"addresses": []}, "addresses"),
        ({"addresses": ["nonsense"]}, r"addresses\[0\]"),
        ({"name": "a b"}, "name"),
        ({"name": "a~b"}, "name"),
        ({"name": "n" * 55}, "name"),
        ({"group": ""}, "group"),
        ({"keys": "k"}, "keys"),
        ({"home": "nearest"}, "home"),
        ({"cache": "db/"}, "cache"),
        ({"cache": ["k" * 600]}, "cache"),
    ],
)
def test_invalid_arguments_are_rejected(arguments: dict[str, Any], says: str) -> None:
    with pytest.raises(coord.ConfigurationError, match=says):
        coord.Client(**{"addresses": [NOWHERE], **arguments})


def test_start_works_once_and_stop_is_idempotent(three: ClientGroup) -> None:
    client = three.client()
    with pytest.raises(coord.ConfigurationError, match="already"):
        client.start()
    client.stop()
    client.stop()
    with pytest.raises(coord.ClosedError):
        client.start()
    unstarted = three.make_client()
    unstarted.stop()
    with pytest.raises(coord.ClosedError, match="not started"):
        unstarted.config.get("k")


def test_stop_returns_during_a_partition(three: ClientGroup) -> None:
    client = three.client()
    assert client.lock("l").acquire(timeout=MAX_WAIT)
    client.cut_off()
    started = time.monotonic()
    client.stop(timeout=0.5)
    assert time.monotonic() - started < MAX_WAIT / 2


def test_stop_ends_the_session_and_releases_its_locks(three: ClientGroup) -> None:
    client = three.client()
    assert client.lock("l", lock_delay=60.0).acquire(timeout=MAX_WAIT)
    client.stop()
    hold = three.leader().lock("l").acquire(timeout=MAX_WAIT / 2)
    assert hold is not None, "the lock-delay applied, as if the holder had died"


def test_a_client_has_one_thread_and_installs_no_signal_handlers(three: ClientGroup) -> None:
    three.leader()
    handlers = [signal.getsignal(number) for number in signal.valid_signals()]
    before = set(threading.enumerate())
    client = three.client("only-one")
    client.config["k"] = client.config.get("k", 0)
    until(lambda: {thread.name for thread in set(threading.enumerate()) - before} <= {"coord-clients"}, "one thread")
    assert [signal.getsignal(number) for number in signal.valid_signals()] == handlers


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
def test_a_forked_child_gets_forked_error(three: ClientGroup) -> None:
    client = three.client()
    client.config["k"] = 1
    hold = client.lock("l").acquire(timeout=MAX_WAIT)
    assert hold is not None
    child = os.fork()
    if child == 0:
        status = 1
        try:
            client.config["k"]
        except coord.ForkedError:
            status = 0 if not hold.held() else 2
        finally:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0, "the child got no ForkedError, or its hold is valid"
    client.config["k"] = 2
    assert hold.held(), "the parent lost its lock"


def test_two_clients_with_the_same_name_keep_their_own_sessions(three: ClientGroup) -> None:
    one, other = three.client("twin"), three.client("twin")
    holds = [each.lock(f"lock-{number}").acquire(timeout=MAX_WAIT) for number, each in enumerate((one, other))]
    assert all(hold is not None and hold.held() for hold in holds)
    for number in (0, 1):
        holders = until(partial(_holders, one, f"lock-{number}"), "the attached member to apply the grant")
        assert [holder.owner for holder in holders] == ["twin"], "the owner is not the plain client name"


def _holders(client: PartitionableClient, name: str) -> tuple[coord.Holder, ...]:
    return client.lock(name).describe().holders


# ---------------------------------------------------------------------------------------------------------------------
# Status, membership and reads.


def test_status_and_members(three: ClientGroup) -> None:
    leader = three.leader()
    client = three.client()
    until(lambda: client.cluster.leader() == leader.name, "the leader")
    status = client.status()
    assert (status.name, status.role, status.leader, status.group) == ("client", "client", leader.name, "coord")
    assert status.cluster_id == leader.status().cluster_id
    assert [member.name for member in client.cluster.members()] == ["a", "b", "c"]
    assert {member.address for member in client.cluster.members()} == set(three.peers.values())
    assert client.session.state in (client.session.VALID, client.session.SUSPENDED)


def test_a_client_transfers_leadership(three: ClientGroup) -> None:
    leader = three.leader()
    client = three.client()
    to = three.followers()[0].name
    client.cluster.transfer_leadership(to, timeout=MAX_WAIT)
    until(lambda: three.nodes[to].status().role == "leader", "the new leader")
    with pytest.raises(coord.Unavailable, match="not handed over"):
        client.cluster.transfer_leadership("nobody", timeout=MAX_WAIT)
    assert leader.name != to


def test_a_client_changes_the_membership(three: ClientGroup, directory: str) -> None:
    three.leader()
    client = three.client()
    client.cluster.add("d", f"ipc://{directory}/d", learner=True, timeout=MAX_WAIT)
    assert [(member.name, member.voter) for member in client.cluster.members()][-1] == ("d", False)
    with pytest.raises(coord.MembershipError):
        client.cluster.add("a", f"ipc://{directory}/elsewhere", timeout=2.0)
    client.cluster.remove("d", timeout=MAX_WAIT)
    assert [member.name for member in client.cluster.members()] == ["a", "b", "c"]


def test_home_leader_attaches_to_the_leader(three: ClientGroup) -> None:
    leader = three.leader()
    three.client("finder")
    client = three.client(home="leader")
    other = next(node for node in three.nodes.values() if node is not leader)
    if client.home != leader.name:
        until(lambda: client.cluster.leader() == leader.name, "the leader's name")
        three.stop(client.home or other.name)
        until(lambda: client.home == leader.name, "the client to attach to the leader")
    assert client.home == leader.name


def test_a_large_map_is_read_in_pages_at_one_revision(three: ClientGroup) -> None:
    leader, client = three.leader(), three.client()
    blob = "x" * 3000
    with leader.config.transaction() as first:
        for number in range(60):
            first.put(f"p/{number:04}", [0, blob])
    for start in range(60, 600, 60):
        with leader.config.transaction() as more:
            for number in range(start, start + 60):
                more.put(f"p/{number:04}", [0, blob])
    # The client's member may lag behind the leader, so wait for the last write.
    assert client.config.get("p/0599", linearizable=True) is not None
    done = threading.Event()

    def write() -> None:
        count = 0
        while not done.is_set():
            count += 1
            with leader.config.transaction() as each:
                each.put("p/0000", [count, blob])
                each.put("p/0599", [count, blob])

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for _ in range(10):
            items = dict(client.config.items("p/"))
            assert len(items) == 600
            assert items["p/0000"][0] == items["p/0599"][0], "one read mixed two revisions"
    finally:
        done.set()
        writer.join()
    assert len(client.config) == 600 and len(client.config.snapshot()) == 600


def test_reads_are_monotonic_across_members(three: ClientGroup) -> None:
    leader, client = three.leader(), three.client()
    done, problems = threading.Event(), []

    def write() -> None:
        count = 0
        while not done.is_set():
            count += 1
            leader.config["k"] = count

    def read() -> None:
        last = 0
        while not done.is_set():
            found = client.config.get("k", 0, max_age=math.inf)
            if found < last:
                problems.append((last, found))
            last = found

    threads = [threading.Thread(target=write), threading.Thread(target=read), threading.Thread(target=read)]
    for thread in threads:
        thread.start()
    homes = set()
    for _ in range(12):
        homes.add(client.home)
        client.move()
    done.set()
    for thread in threads:
        thread.join()
    assert not problems, f"a read returned an older value: {problems[:3]}"
    assert len(homes) > 1


def test_a_client_reads_its_own_writes_on_every_member(three: ClientGroup) -> None:
    three.leader()
    client = three.client()
    for number in range(60):
        client.config["k"] = number
        if number % 5 == 0:
            client.detach()
        assert client.config.get("k", max_age=math.inf) == number


def test_keys_come_without_their_values(three: ClientGroup, monkeypatch: pytest.MonkeyPatch) -> None:
    leader = three.leader()
    for number in range(8):
        leader.config[f"large/{number}"] = "x" * 60_000
    client, pages = three.client(), list[Any]()
    ask = type(client._caller.view).query

    def look(view: Any, question: str, *arguments: Any, **options: Any) -> Any:
        answer = ask(view, question, *arguments, **options)
        pages.extend(row[1] for row in answer.value[2]) if question == "range" else None
        return answer

    monkeypatch.setattr(type(client._caller.view), "query", look)
    assert client.config.keys("large/", linearizable=True) == [f"large/{number}" for number in range(8)]
    assert pages == [b""] * 8
    assert [len(value) for value in client.config.values("large/")] == [60_000] * 8


def test_cached_reads_are_local_and_include_own_writes(three: ClientGroup) -> None:
    leader = three.leader()
    leader.config["db/url"] = "one"
    leader.config["other"] = 1
    client = three.client(cache=["db/"])
    until(
        lambda: client._caller.view.caches.copy_of("db/url", 0) and client.config.get("db/url") == "one",
        "the cache to be loaded",
    )
    asked = client._caller.view.remote.counters.frames_sent
    for _ in range(1000):
        assert client.config["db/url"] == "one"
    assert client._caller.view.remote.counters.frames_sent - asked < 100, "cached reads were sent to the member"
    for number in range(100):
        client.config["db/n"] = number
        assert client.config["db/n"] == number, "the client did not read its own write"
        with client.config.transaction() as both:
            both.put("db/x", number)
            both.delete("db/n")
        assert "db/n" not in client.config and client.config["db/x"] == number
    leader.config["db/url"] = "two"
    until(lambda: client.config["db/url"] == "two", "the change")
    assert client.config.get("db/url", linearizable=True) == "two"
    assert sorted(client.config.keys("db/")) == ["db/url", "db/x"] and client.config["other"] == 1
    three.stop(client.home or "a")
    three.leader().config["db/url"] = "three"
    until(lambda: client.config["db/url"] == "three", "the change to arrive through another member")


def test_age_and_max_age(three: ClientGroup) -> None:
    three.leader().config["k"] = 1
    client = three.client()
    until(lambda: client.config.age() < 1.0, "a recent confirmation of the data's age")
    until(lambda: client.config.get("k", max_age=MAX_WAIT) == 1, "the leader's write")
    client.cut_off()
    with pytest.raises((coord.TooStale, coord.Unavailable)):
        client.config.get("k", max_age=0.001, timeout=0.2)


# ---------------------------------------------------------------------------------------------------------------------
# Member failures.


def test_a_hold_survives_the_loss_of_the_attached_member(make_clients: Callable[..., ClientGroup]) -> None:
    three = make_clients(session_ttl=20.0)
    client = three.client()
    hold = client.lock("l").acquire(timeout=MAX_WAIT)
    assert hold is not None
    token = hold.token
    three.stop(client.home or "a")
    until(lambda: client.home in three.nodes, "the client to attach to another member")
    assert hold.held() and hold.token == token
    await_renewal(hold)
    assert client.check_sequencer(hold.sequencer, timeout=MAX_WAIT)
    hold.release()
    assert three.leader().lock("l").acquire(timeout=MAX_WAIT)


def test_a_client_returns_to_its_first_member(three: ClientGroup) -> None:
    """The client keeps its lock, and none of its calls fails."""
    client = three.client()
    own = client.home
    assert own is not None
    client._caller.view.remote.connection.selector.failback_delays = 0.2, 2.0
    hold = client.lock("lock").acquire()
    assert hold is not None
    three.stop(own)
    until(lambda: client.home not in (None, own), "the client to attach to another member")
    client.config["elsewhere"] = 1
    three.start(own)

    def returned() -> bool:
        client.config.update("count", lambda count: count + 1, default=0)
        return client.home == own

    until(returned, "the client to return to its first member")
    assert hold.held() and client.config["elsewhere"] == 1
    assert client._caller.view.remote.connection.selector.settled


def test_a_waiter_keeps_its_place_when_the_client_changes_members(three: ClientGroup) -> None:
    holder = three.leader().lock("l").acquire(timeout=MAX_WAIT)
    assert holder is not None
    client = three.client()
    got: list[Any] = []
    waiter = threading.Thread(target=lambda: got.append(client.lock("l").acquire(timeout=MAX_WAIT)))
    waiter.start()
    until(lambda: three.leader().lock("l").describe().waiting, "the waiter")
    asked = three.leader().lock("l").describe().waiting[0]
    client.move()
    info = three.leader().lock("l").describe()
    assert [(other.session, other.owner) for other in info.waiting] == [(asked.session, "client")], (
        "the request was queued twice"
    )
    holder.release()
    waiter.join()
    assert got[0] is not None and got[0].held()


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_a_partitioned_holder_stops_before_the_lock_is_granted_again(three: ClientGroup) -> None:
    client = three.client()
    hold = client.lock("l", lock_delay=0.0).acquire(timeout=MAX_WAIT)
    assert hold is not None
    client.cut_off()
    # After this call, the client has handled all earlier responses, so nothing extends its lease.
    client._caller.running_loop().call(lambda: None, MAX_WAIT)
    ends_at = clock() + hold.remaining()
    other = three.leader().lock("l").acquire(timeout=MAX_WAIT)
    assert other is not None and ends_at < clock(), "the two holds overlapped"
    assert not hold.held()
    client.reconnect()
    until(lambda: hold.lost.is_set(), "the loss to be reported")
    until(lambda: client.session.state == client.session.VALID, "another session")
    other.release()
    assert client.lock("l").acquire(timeout=MAX_WAIT)


def test_a_watch_resumes_on_another_member_without_a_gap(three: ClientGroup) -> None:
    client = three.client()
    writer = three.client("writer")
    client.config["n"] = 0
    seen: list[int] = []
    watch = client.config.watch("n", conflate=False, callback=lambda event: seen.append(event.value))
    for number in range(1, 121):
        writer.config["n"] = number
        if number % 30 == 0:
            client.detach()
    until(lambda: len(seen) >= 121, "all events")
    assert seen == list(range(121))
    watch.close()


def test_a_watch_that_resumes_after_compaction_reports_the_difference(make_clients: Callable[..., ClientGroup]) -> None:
    three = make_clients(history_revisions=5)
    client, leader = three.client(), three.leader()
    for key in ("kept", "changed", "gone"):
        leader.config[key] = 1
    watch = client.config.watch(timeout=MAX_WAIT)
    assert {next(watch).key for _ in range(3)} == {"kept", "changed", "gone"}
    client.cut_off()
    for number in range(2, 40):
        leader.config["changed"] = number
    del leader.config["gone"]
    for _ in range(20):
        leader.config["changed"] = 99
    client.reconnect()
    found: dict[str, Any] = {}
    until(lambda: _collect(client, watch, found) and "gone" in found and found.get("changed") == 99, "the difference")
    assert found == {"changed": 99, "gone": None}


def _collect(client: PartitionableClient, watch: coord.Watch, found: dict[str, Any]) -> bool:
    event = next(watch)
    found[event.key] = event.value
    return True


def test_writes_happen_once_while_the_client_changes_members(three: ClientGroup) -> None:
    client = three.client()
    rounds = 60
    done = threading.Event()

    def disturb() -> None:
        while not done.wait(0.05):
            client.move()  # waits for the attach, or a client on a busy machine would never write

    disturber = threading.Thread(target=disturb)
    disturber.start()
    futures = [client.config.put_async(f"k{number}", number, timeout=MAX_WAIT) for number in range(rounds)]
    revisions = [future.result(MAX_WAIT) for future in futures]
    for _ in range(rounds):
        client.config.update("n", lambda value: value + 1, default=0, timeout=MAX_WAIT)
    done.set()
    disturber.join()
    assert revisions == sorted(set(revisions)), "the writes were reordered"
    assert client.config.get("n", linearizable=True) == rounds
    versions = {client.config.entry(f"k{number}").version for number in range(rounds)}
    assert versions == {1}, "something was written twice"


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_the_loss_of_the_quorum_is_reported(three: ClientGroup) -> None:
    client = three.client()
    client.config["k"] = 1
    keep = client.home or "a"
    three.stop(*(name for name in three.peers if name != keep))
    with pytest.raises((coord.Unavailable, coord.OutcomeUnknown)) as caught:
        client.config.put("k", 2, timeout=1.0)
    assert "no known Raft leader" in str(caught.value) or "not answered" in str(caught.value)
    with pytest.raises(coord.Unavailable):
        client.config.get("k", linearizable=True, timeout=0.5)


# ---------------------------------------------------------------------------------------------------------------------
# Elections and sessions.


def test_an_election_between_clients_and_members(three: ClientGroup) -> None:
    one, other = three.client("one"), three.client("other")
    observed: list[tuple[str, Any] | None] = []
    observation = other.election("job").observe(lambda leader: observed.append(leader and (leader.name, leader.value)))
    expected: list[tuple[str, Any] | None] = []

    def expect(update: tuple[str, Any] | None) -> None:
        """Wait for each update, because a slow observer gets only the latest."""
        expected.append(update)
        until(lambda: len(observed) >= len(expected), f"the observer to get {update}")
        assert observed == expected

    expect(None)
    with one.election("job", value={"port": 1}).lead(timeout=MAX_WAIT) as leadership:
        assert leadership.held()
        leader = until(lambda: other.election("job").leader(), "the attached member to apply the election")
        assert (leader.name, leader.value) == ("one", {"port": 1})
        expect(("one", {"port": 1}))
        leadership.update_value({"port": 2})
        until(lambda: (found := other.election("job").leader()) and found.value == {"port": 2}, "the new value")
        expect(("one", {"port": 2}))
    expect(None)
    with other.election("job").lead(timeout=MAX_WAIT):
        expect(("other", None))
    expect(None)
    observation.close()


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_a_partitioned_leader_stops_before_another_leads(three: ClientGroup) -> None:
    one, other = three.client("one"), three.client("other")
    history: list[str] = []

    def stand(client: PartitionableClient) -> None:
        election = client.election("job", lock_delay=0.0)
        election.on_elected(lambda leadership: history.append(f"{client.name} begins"))
        election.on_revoked(lambda leadership, reason: history.append(f"{client.name} ends"))
        election.volunteer()

    stand(one)
    until(lambda: history, "the first leader")
    stand(other)
    one.cut_off()
    until(lambda: "other begins" in history, "the next leader")
    assert history == ["one begins", "one ends", "other begins"]


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_a_missed_beat_suspends_the_session(three: ClientGroup) -> None:
    client = three.client()
    until(lambda: client.session.state == client.session.VALID, "a session")
    states: list[str] = []
    client.session.on_change(states.append)
    client.session.beat(within=0.2)
    until(lambda: client.session.SUSPENDED in states, "the session to be suspended after the missed beat")
    client.session.beat(within=float("inf"))
    until(lambda: client.session.state == client.session.VALID, "a session again")


def test_ephemeral_keys_are_deleted_when_the_client_stops(three: ClientGroup) -> None:
    client = three.client()
    client.config.put("here", 1, ephemeral=True)
    leader = three.leader()
    until(lambda: "here" in leader.config, "the key")
    client.stop()
    until(lambda: "here" not in leader.config, "the key to be deleted")


def test_an_entry_reports_its_remaining_ttl(three: ClientGroup) -> None:
    client = three.client()
    client.config.put("passes", 1, ttl=2 * MAX_WAIT)
    assert until(lambda: client.config.entry("passes").expires, "the client to learn the cluster time") > MAX_WAIT


def test_an_exact_watch_skips_the_many_keys_that_start_with_its_key(
    three: ClientGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_view, "_LARGE_WATCH_KEYS", 1)
    config = three.leader().config
    for key in ("user/1", "user", "user/2"):
        config[key] = 1
    with config.watch("user", exact=True, timeout=0) as events:
        assert [event.key for event in events] == ["user"]


def test_a_failed_background_task_stops_the_coordinator(alone: coord.Client) -> None:
    def fail() -> Callable[[], None]:
        raise ValueError("the task failed")

    loop = alone._caller.running_loop()
    loop.post(partial(loop.background, fail))
    assert loop.wait_stopped(MAX_WAIT)
    with pytest.raises(coord.CoordError, match=r"internal error.*the task failed"):
        alone.config["k"] = 1


def test_a_background_task_is_retried_if_its_thread_cannot_start(
    alone: coord.Client, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    start = threading.Thread.start
    failures = [RuntimeError("can't start new thread")]

    def start_or_fail(thread: threading.Thread) -> None:
        if failures and thread.name == f"coord-snapshot-{loop.name}":
            raise failures.pop()
        start(thread)

    loop = alone._caller.running_loop()
    finished = threading.Event()
    monkeypatch.setattr(threading.Thread, "start", start_or_fail)
    loop.post(partial(loop.background, lambda: finished.set))
    assert finished.wait(MAX_WAIT)
    until(lambda: "cannot start a thread" in caplog.text, "the warning")
