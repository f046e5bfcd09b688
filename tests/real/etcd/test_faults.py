"""etcd servers that are killed, paused, partitioned and restored, lost responses, and known bugs of etcd's recipes."""

import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from queue import SimpleQueue

import pytest
from urllib3.connection import HTTPConnection

import coord
from coord._backends.etcd import feeds, kv
from coord._backends.etcd.epoch import raise_epoch
from coord._backends.etcd.layout import Layout
from coord._consensus.machine.lock_table import EPOCH_SHIFT
from coord._extensions.jobs.once import records
from coord._extensions.jobs.records import NEWEST
from coord._platform.clock import clock
from coord.testing.history import GET, OK, PUT, Found, History
from coord.testing.linearizability import check_config
from support.etcd_servers import Etcd, Server, program, soon
from support.holds import take
from support.node_group import QUICK, STEADY
from support.slow import slow
from support.waiting import MAX_WAIT, until

LAYOUT = Layout("coord")
#: Renews every two seconds.
FREQUENT_RENEWALS = replace(QUICK, session_ttl=20.0)


def pairs(etcd, prefix):
    return kv.scan(etcd.gateway, kv.under(prefix), soon())[1]


def around_a_write(client, monkeypatch, act):
    """Replace the client's next write with `act(send, request)`."""
    send, done = client._backend._gateway.send, []

    def intercept(path, request, *arguments, **more):
        if "before_send" not in more or done:
            return send(path, request, *arguments, **more)
        done.append(request)
        return act(lambda: send(path, request, *arguments, **more), request)

    monkeypatch.setattr(client._backend._gateway, "send", intercept)
    return done


def before_a_write(client, monkeypatch, act):
    return around_a_write(client, monkeypatch, lambda send, request: (act(request), send())[1])


# -- lost responses


def test_a_write_whose_response_is_lost_is_applied_once(etcd):
    relay, lost = etcd.relay(), []
    config = etcd.connect(relay.address).config

    def lose(sent, upward):
        if not upward and b"request_put" in sent:
            lost.append(sent)
            relay.heal()
        return True

    relay.filter = lose
    revision = config.put("k", 1)
    assert config.entry("k").version == 1, "a write was applied twice"
    assert lost and config.entry("k").revision == revision


def test_a_write_that_arrives_late_does_nothing(etcd, monkeypatch):
    def hold_back(send, request):
        raise coord.OutcomeUnknown("timed out")

    client = etcd.connect()
    held_back = around_a_write(client, monkeypatch, hold_back)
    client.config["k"] = 1
    client.config["k"] = 2
    etcd.call("kv/txn", **held_back[0])
    assert client.config["k"] == 2, "an old write has overtaken a newer one"


def test_the_outcome_is_unknown_if_both_the_response_and_the_session_are_lost(etcd, monkeypatch):
    def lose(send, request):
        send()
        kv.revoke(etcd.gateway, client.session.id, soon())
        raise coord.OutcomeUnknown("timed out")

    client = etcd.connect()
    around_a_write(client, monkeypatch, lose)
    with pytest.raises(coord.OutcomeUnknown):
        client.config["k"] = 1
    client.config["later"] = 1
    assert client.config.entry("k").version == 1, "a write was applied twice"


def test_a_retried_empty_write_is_not_answered_from_stale_local_state(etcd, monkeypatch):
    """A server answers an empty transaction from its local state. A lagging state looks like a restore."""

    def lagging(server, path, request, *more):
        answer = exchange(server, path, request, *more)
        if path == "kv/txn" and not request["success"] and not request["failure"]:
            answer["header"]["revision"] = "1"
        return answer

    def lose(send, request):
        raise coord.OutcomeUnknown("timed out")

    client = etcd.connect()
    exchange = client._backend._gateway._exchange
    monkeypatch.setattr(client._backend._gateway, "_exchange", lagging)
    lost = around_a_write(client, monkeypatch, lose)
    with client.config.transaction():
        pass
    assert lost and client.config.put("k", 1)


def test_a_write_that_raised_unavailable_never_takes_effect(etcd):
    config = etcd.connect().config
    etcd.servers[0].kill()
    with pytest.raises(coord.Unavailable):
        config.put("k", 1, timeout=0.3)
    with pytest.raises(coord.Unavailable):
        config.put_async("k", 1, timeout=0.3).result(MAX_WAIT)
    etcd.servers[0].start()
    config["later"] = 1
    assert "k" not in config, "a write that raised Unavailable has taken effect"


# -- locks


@pytest.mark.parametrize("reason", ["expired", "gone"])
def test_the_loss_of_a_lock_is_reported(etcd, reason):
    client, told = etcd.connect(options=FREQUENT_RENEWALS), SimpleQueue()
    hold = take(client, lock_delay=60)
    hold.on_lost(told.put)
    if reason == "expired":
        kv.revoke(etcd.gateway, client.session.id, soon())
    else:
        etcd.call("kv/deleterange", **kv.under(LAYOUT.lock("lock") + b"taken/exclusive/"))
    other = etcd.connect().lock("lock")
    assert not other.acquire(blocking=False), "granted within the lock-delay"
    assert told.get(timeout=MAX_WAIT) == reason and not hold.held()
    assert "a holder was lost" in other.describe().why
    assert client.lock("lock", reclaim=True).acquire(blocking=False)


def test_a_partitioned_holder_stops_before_the_lock_delay_starts(etcd):
    relay, other = etcd.relay(), etcd.connect()
    hold = take(etcd.connect(relay.address, options=replace(QUICK, session_ttl=4.0)), lock_delay=2)
    token, ends_at = hold.token, clock() + hold.remaining()
    relay.cut()
    following = take(other)
    assert not hold.held() and following.token > token and (clock() >= ends_at + 2), "the lock has passed on too soon"
    relay.heal()
    assert hold.lost.wait(MAX_WAIT)


def test_a_waiter_whose_lease_has_ended_queues_again(etcd):
    """etcd's own lock recipe once had a bug that granted the lock to such a waiter."""
    first, waiter = etcd.connect(), etcd.connect()
    hold, lock, ended = take(first), first.lock("lock"), waiter.session.id
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(take, waiter)
        until(lambda: lock.describe().waiting)
        kv.revoke(etcd.gateway, ended, soon())
        hold.release()
        assert first.check_sequencer(waiting.result().sequencer)
    assert lock.describe().holders[0].session == waiter.session.id != ended


@pytest.mark.parametrize("what", ["ttl", "ephemeral", "lock"])
def test_a_key_gets_a_new_lease_if_its_lease_expires_before_the_write(etcd, monkeypatch, what):
    def expire(request):
        expired.append(int(request["success"][1]["request_put"]["lease"]))
        kv.revoke(etcd.gateway, expired[0], soon())

    client, expired = etcd.connect(), []
    before_a_write(client, monkeypatch, expire)
    if what == "lock":
        take(client, fenced=True)
    else:
        client.config.put("k", 1, **{what: 1000})
    (pair,) = pairs(etcd, LAYOUT.config) + pairs(etcd, LAYOUT.locks)
    assert pair.lease not in (0, expired[0]) and kv.lifetime(etcd.gateway, pair.lease, soon())[1]


def test_a_write_in_flight_fails_if_its_required_hold_ends(etcd, monkeypatch):
    client, hold = etcd.connect(), take(etcd.connect())
    before_a_write(client, monkeypatch, lambda request: etcd.call("kv/deleterange", **kv.under(LAYOUT.locks)))
    transaction = client.config.transaction()
    transaction.require(hold)
    transaction.put("k", 1)
    with pytest.raises(coord.LockLost):
        transaction.commit()


def test_a_job_whose_lock_is_lost_records_nothing_and_is_taken_over(etcd):
    first, second = etcd.connect(), etcd.connect()

    @first.once("report", key="monday")
    def report():
        etcd.call("kv/deleterange", **kv.under(LAYOUT.locks))

    with pytest.raises(coord.LockLost):
        report()
    assert [record.state for record in records(second.config)] == ["running"]
    assert second.once("report", key="monday")(lambda: "second")() == "second"
    assert [(record.state, record.tries) for record in records(second.config)] == [("done", 2)]


def test_a_job_records_its_end_even_if_a_read_times_out(etcd, monkeypatch):
    client, outages = etcd.connect(), []
    ask, newest = client._backend._gateway.call, kv.one(LAYOUT.key(NEWEST + "report"))

    def failing(path, request, deadline):
        if outages and request == newest:
            raise outages.pop()
        return ask(path, request, deadline)

    monkeypatch.setattr(client._backend._gateway, "call", failing)
    report = client.once("report", key="monday")(lambda: outages.append(coord.Unavailable("timed out")))
    assert [report.run().outcome for _ in range(2)] == ["ran", "done"] and not outages


def test_a_short_ttl_passes_a_lock_on_before_the_session_of_its_lost_holder_ends(etcd):
    relay, other = etcd.relay(), etcd.connect()
    client = etcd.connect(relay.address, options=replace(STEADY, session_ttl=300.0))
    hold = take(client, ttl=2, lock_delay=1)
    relay.cut()
    take(other)
    assert not hold.held(), "two holders"
    assert pairs(etcd, LAYOUT.session(client.session.id))


def test_a_ttl_longer_than_the_session_ends_too(etcd):
    started = clock()
    hold = take(etcd.connect(options=QUICK), ttl=3, fenced=True)
    take(etcd.connect())
    assert not hold.held() and clock() - started >= QUICK.session_ttl, "the lock has passed on too soon"


def test_a_stop_frees_locks_without_a_delay(etcd):
    client = etcd.connect()
    take(client, "with", ttl=50)
    take(client, "without")
    client.stop(MAX_WAIT)
    assert pairs(etcd, LAYOUT.locks) == pairs(etcd, LAYOUT.sessions) == []


def test_renewals_of_a_deposed_leader_do_not_count(etcd, monkeypatch):
    """etcd issue 15247. Simulates a leader with a hung disk, which confirms renewals in its old term."""
    client = etcd.connect(options=QUICK)
    hold, ask = take(client), client._backend._gateway.call

    def stale(path, request, deadline):
        answer = ask(path, request, deadline)
        if path == "lease/keepalive":
            answer["header"]["raft_term"] = kv.term_of(answer) - 1
        return answer

    monkeypatch.setattr(client._backend._gateway, "call", stale)
    until(lambda: not hold.held(), "the end of the lease")


# -- watches


def test_a_watch_overtaken_by_compaction_catches_up_or_raises(etcd):
    relay, config, ends = etcd.relay(), etcd.connect().config, SimpleQueue()
    config["stays"] = config["goes"] = 1
    behind = etcd.connect(relay.address).config
    latest = behind.watch(initial=False, timeout=MAX_WAIT)
    behind.watch(conflate=False, callback=repr, on_end=ends.put)
    relay.cut()
    del config["goes"]
    etcd.call("kv/compaction", revision=config.put("comes", 1), physical=True)
    relay.heal()
    assert [(one.kind, one.key) for one in (next(latest), next(latest))] == [("put", "comes"), ("delete", "goes")]
    assert isinstance(ends.get(timeout=MAX_WAIT), coord.Compacted)


def test_a_delete_at_the_revision_of_a_compaction_is_not_missed(etcd):
    relay, config = etcd.relay(), etcd.connect().config
    config["k"] = 1
    watch = etcd.connect(relay.address).config.watch(initial=False, timeout=MAX_WAIT)
    relay.cut()
    del config["k"]
    etcd.call("kv/compaction", revision=config.revision, physical=True)
    relay.heal()
    assert next(watch).kind == "delete"


def test_a_silent_watch_is_reopened(etcd, monkeypatch):
    monkeypatch.setattr(feeds, "CHECK_SECONDS", 0.5)
    relay, swallowed = etcd.relay(), []
    config = etcd.connect(relay.address).config
    watch = config.watch(timeout=MAX_WAIT)
    config["k"] = 0
    next(watch)
    relay.filter = lambda sent, upward: upward or b"/watch" not in sent or swallowed.append(sent)
    config["k"] = 1
    until(lambda: swallowed)
    relay.filter = lambda sent, upward: True
    assert next(watch).value == 1


@pytest.mark.parametrize("end", ["close", "stop"])
def test_a_watch_ends_behind_a_proxy_that_will_close_its_connection(etcd, monkeypatch, end):
    request = HTTPConnection.request

    def closing(self, method, url, body, headers, **more):
        request(self, method, url, body, {**headers, "Connection": "close"}, **more)

    monkeypatch.setattr(HTTPConnection, "request", closing)
    client = etcd.connect()
    watch = client.config.watch(conflate=False, timeout=MAX_WAIT)
    client.config["k"] = 1
    next(watch)
    (connection,) = client._backend._gateway._streams
    wire = connection.sock
    watch.close() if end == "close" else client.stop()
    until(lambda: wire.fileno() < 0, "the end of the watch's connection")


# -- servers


@pytest.mark.parametrize(
    "faults", [["partition"], pytest.param(["pause", "partition", "kill"], marks=pytest.mark.slow)], ids="-".join
)
def test_locks_writes_reads_and_watches_survive_the_loss_of_the_leader(faults):
    tokens, written, stop, holds, history = [], [], threading.Event(), [], History()

    def contend(client):
        while not stop.wait(0.02):
            with suppress(coord.LockLost, coord.NotHeld), client.lock("lock", fenced=True, timeout=MAX_WAIT) as hold:
                assert not any(other.held() for other in holds[-3:]), "two holders"
                holds.append(hold)
                tokens.append(hold.token)
                count = client.config.get("n", 0) + 1
                write = history.begin(clock(), f"writer {hold.token}", PUT, "n", value=count)
                written.append(client.config.put("n", count))
                history.ok(clock(), write)

    def read_by_default(client, name):
        while not stop.wait(0.05):
            read = history.begin(clock(), name, GET, "n")
            try:
                count = client.config.get("n")
            except coord.Unavailable:
                history.failed(read)
            else:
                history.ok(clock(), read, found=count and Found(count))

    def progress():
        goal = len(written) + 9
        until(lambda: len(written) >= goal or [one.result() for one in running if one.done()], "more writes")

    with Etcd(3) as etcd, ThreadPoolExecutor(6) as pool:
        clients = [etcd.connect() for _ in etcd.servers]
        for client, server in zip(clients, etcd.servers, strict=True):
            client._backend._gateway._server = "127.0.0.1", server.port
        kept = [take(client, "kept", shared=True) for client in clients]
        watches = [client.config.watch("n", conflate=False, timeout=MAX_WAIT) for client in clients]
        running = [pool.submit(contend, client) for client in clients]
        running += [pool.submit(read_by_default, client, f"reader {number}") for number, client in enumerate(clients)]
        try:
            for fault in faults:
                progress()
                leader = etcd.leader()
                term = kv.term_of(leader.status())
                {"pause": Server.freeze, "partition": etcd.isolate, "kill": Server.kill}[fault](leader)
                until(lambda term=term: clients[0].status().term > term, "another leader")
                progress()
                leader.kill()
                etcd.heal()
                leader.start()
        finally:
            stop.set()
        for one in running:
            one.result()
        entry = clients[0].config.entry("n")
        assert tokens == sorted(set(tokens)), "tokens do not rise"
        assert entry.value == entry.version == len(written), "a write was lost or applied twice"
        check_config(history.operations).require_ok()
        assert any(one.kind == GET and one.outcome == OK for one in history.operations)
        for watch in watches:
            assert [next(watch).revision for _ in written] == written, "a watch has a gap"
        assert all(hold.held() for hold in kept)


def test_a_watch_leaves_a_server_that_hangs(etcd):
    relays = {f"127.0.0.1:{relay.port}": relay for relay in (etcd.relay(), etcd.relay())}
    client, config = etcd.connect("etcd://" + ",".join(relays), options=QUICK), etcd.connect().config
    watch = client.config.watch(conflate=False, timeout=MAX_WAIT)
    config["k"] = 1
    next(watch)
    relays[until(lambda: client.home)].cut()
    config["k"] = 2
    assert next(watch).value == 2


def test_a_lock_survives_a_restart_of_etcd(etcd):
    hold = take(etcd.connect(options=replace(QUICK, session_ttl=6.0)))
    etcd.servers[0].kill()
    until(lambda: not hold.held())
    etcd.servers[0].start()
    until(hold.held)


@pytest.mark.parametrize("cluster", [*slow("another"), "etcd-cluster"], ids=["another id", "the same id"])
def test_tokens_rise_across_a_restored_backup(etcd, cluster):
    def snapshot(*arguments):
        command = program("etcdctl", "etcd-client"), f"--endpoints=127.0.0.1:{server.port}"
        if arguments[0] == "restore" and shutil.which("etcdutl"):
            command = (shutil.which("etcdutl"),)
        subprocess.run([*command, "snapshot", *arguments], check=True, capture_output=True, env={}, timeout=MAX_WAIT)

    (server,), backup = etcd.servers, etcd.directory / "backup"
    old = etcd.connect(options=FREQUENT_RENEWALS)
    snapshot("save", backup)
    for number in range(20):
        old.config["k"] = number
    hold = take(old)
    token = hold.token
    server.kill()
    shutil.rmtree(server.data)
    snapshot("restore", backup, *etcd.identity_flags(server), f"--initial-cluster-token={cluster}")
    server.start()
    with pytest.raises(coord.IdentityError, match="restored"):
        old.wait(MAX_WAIT)
    assert not hold.held() and take(etcd.connect(options=STEADY)).token > token, "an old token is still the newest"


def test_a_raised_epoch_applies_to_running_clients_and_never_decreases(etcd):
    client = etcd.connect()
    epoch = (take(client).token >> EPOCH_SHIFT) + 5
    assert [raise_epoch(etcd.gateway, LAYOUT, least, soon()).number for least in (epoch, 1)] == [epoch, epoch]
    token = take(client, "other", fenced=True).token
    assert token == (epoch << EPOCH_SHIFT) + pairs(etcd, LAYOUT.lock("other"))[0].created


def test_a_call_during_the_start_names_the_server_that_does_not_respond(etcd):
    etcd.leader().freeze()
    here = coord.from_env(endpoints=etcd.address, registry=None)

    def error():
        with pytest.raises(coord.Unavailable) as raised:
            here.config.put("key", 1, timeout=0.1)
        return str(raised.value)

    try:
        until(lambda: "is still starting: etcd is not responding" in error(), "the call names etcd")
    finally:
        here.stop(0)
