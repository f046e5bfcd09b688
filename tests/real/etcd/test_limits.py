"""The default limits of etcd, the features that it does not support, and the data that other programs see."""

import json
import threading
from contextlib import closing
from dataclasses import replace
from http.client import HTTPConnection

import pytest

import coord
from coord._backends.etcd import kv
from coord._backends.etcd.layout import Layout
from coord._platform.clock import clock
from support.etcd_servers import Etcd, soon
from support.holds import take
from support.node_group import STEADY
from support.pages import blocks, forked_output, read
from support.waiting import MAX_WAIT, until
from support.whole_map import all_keys

LAYOUT = Layout("coord")


def write(config, count, value=0, prefix="k"):
    with config.transaction() as transaction:
        for number in range(count):
            transaction.put(f"{prefix}{number}", value)


def test_the_session_uses_one_of_128_operations(etcd):
    config = etcd.connect().config
    with pytest.raises(coord.QuotaExceeded, match="--max-txn-ops"):
        write(config, 128)
    assert len(config) == 0
    write(config, 127)
    assert len(config) == 127


@pytest.mark.parametrize("size", [300_000, 600_000])
def test_a_request_over_one_and_a_half_megabytes(etcd, size):
    config = etcd.connect(options=replace(STEADY, max_value_bytes=700_000, max_transaction_bytes=800_000)).config
    with pytest.raises(coord.QuotaExceeded, match="--max-request-bytes"):
        config["k"] = "\0" * size  # six bytes each in JSON
    assert "k" not in config
    config["k"] = "x" * size
    with pytest.raises(coord.QuotaExceeded, match="max_value_bytes"):
        config["k"] = "x" * 700_001
    with pytest.raises(coord.QuotaExceeded, match="max_transaction_bytes"):
        write(config, 3, "x" * 300_000)


def test_listings_and_histories_larger_than_one_response(etcd):
    config = etcd.connect().config
    for part in range(30):
        write(config, 20, "x" * 10_000, f"{part}/")
    assert len(config.items()) == 600
    watch = config.watch(from_revision=1, timeout=MAX_WAIT)
    assert sorted(next(watch).key for _ in range(600)) == config.keys()


def test_a_full_etcd_refuses_writes_but_releases_locks():
    with Etcd(1, "--quota-backend-bytes=500000") as etcd:
        client, written = etcd.connect(), []
        hold = take(client)
        with pytest.raises(coord.QuotaExceeded, match="etcdctl defrag"):
            until(lambda: written.append(client.config.put(f"k{len(written)}", "x" * 50_000)))
        assert len(client.config) == len(written)
        hold.release()
        assert not client.lock("lock").locked()


def set_space_alarm(etcd, action):
    """Activate or deactivate NOSPACE. `Gateway` cannot, because it requires a response header that etcd 3.4 omits."""
    request = {"action": action, "alarm": "NOSPACE", "memberID": etcd.servers[0].status()["header"]["member_id"]}
    with closing(HTTPConnection("127.0.0.1", etcd.servers[0].port, timeout=MAX_WAIT)) as connection:
        connection.request("POST", "/v3/maintenance/alarm", json.dumps(request))
        assert connection.getresponse().status == 200


def test_clients_survive_the_space_alarm_and_continue_after_it(etcd, caplog):
    client, other = etcd.connect(), etcd.connect()
    client.config.put("k", 1, ttl=1000)
    kept, leader, successor = take(client, "kept"), client.election("job"), other.election("job")
    leader.volunteer()
    until(lambda: leader.is_leader)
    successor.volunteer()
    until(lambda: client._caller.view.lock("election:job").queue)
    set_space_alarm(etcd, "ACTIVATE")
    for call in (lambda: client.config.put("k", 2), lambda: client.config.delete("k"), lambda: take(client)):
        with pytest.raises(coord.QuotaExceeded, match="disarm"):
            call()
    with pytest.raises(coord.QuotaExceeded, match="disarm"):
        etcd.connect()
    client.config.renew("k", 1000)
    watch = other.config.watch("k", timeout=MAX_WAIT)
    assert next(watch).value == 1
    leader.resign()
    until(lambda: "space exceeded" in caplog.text)
    assert not successor.is_leader
    set_space_alarm(etcd, "DEACTIVATE")
    client.config["k"] = 3
    assert next(watch).value == 3
    until(lambda: successor.is_leader and kept.held())


def test_a_watch_cannot_start_at_a_compacted_revision(etcd):
    config = etcd.connect().config
    first, second, third = (config.put("k", number) for number in range(3))
    etcd.call("kv/compaction", revision=second)
    with pytest.raises(coord.Compacted) as caught:
        config.watch(from_revision=first)
    assert next(config.watch(from_revision=caught.value.revision, timeout=MAX_WAIT)).revision == third


def test_a_ttl_below_the_minimum_lease_expires_late_and_not_early():
    with Etcd(1, "--election-timeout=2000") as etcd:
        config = etcd.connect().config
        watch, started = config.watch(conflate=False, timeout=MAX_WAIT), clock()
        config.put("k", 1, ttl=0.001)
        assert [next(watch).kind for _ in range(2)] == ["put", "delete"]
        assert clock() - started >= 3


def test_a_key_is_renewed_for_its_own_ttl_and_keeps_one_lease(etcd):
    config = etcd.connect().config
    config.put("k", 0, ttl=1000)
    revision = config.put("k", 1, ttl=1000)
    assert len(etcd.call("lease/leases")["leases"]) == 2, "expected one lease for the session and one for the key"
    until(lambda: config.entries()[0].expires < 997)
    until(lambda: config.renew("k", 1000, revision=revision) or config.entry("k").expires > 997)
    assert config.entry("k").revision == revision
    with pytest.raises(coord.Conflict):
        config.renew("k", 1000, revision=revision + 1)
    with pytest.raises(coord.Unsupported):
        config.renew("k", 500)


UNSUPPORTED = {
    "cluster": lambda here: here.cluster.members(),
    "end_session": lambda here: here.cluster.end_session(1),
    "register": lambda here: here.register("r"),
    "decide": lambda here: here.decide("d", 1),
    "transactions": lambda here: here.transactions.in_doubt(),
    "enlist": lambda here: here.transaction().enlist(object(), name="db"),
    "3pc": lambda here: here.transaction(protocol="3pc", participants=["a"]),
    "two leases": lambda here: here.config.put("k", 1, ephemeral=True, ttl=5),
    "cache": lambda here: coord.Client(f"etcd://{here.home}", cache=["k"]),
}


@pytest.mark.parametrize("call", UNSUPPORTED)
def test_unsupported_features_raise_at_the_call(alone, call):
    with pytest.raises(coord.Unsupported):
        UNSUPPORTED[call](alone)
    assert all_keys(alone.config) == []


def test_other_programs_read_and_write_the_map(etcd):
    config = etcd.connect(group="orders").config
    config["db/pool"] = {"max": 10, "né": None}
    (pair,) = kv.scan(etcd.gateway, kv.one(b"/coord/orders/config/db/pool"), soon())[1]
    assert json.loads(pair.value) == config["db/pool"]
    for stored, value in {b"[1]": [1], b"text": "text", b"\xff": b"\xff", b"NaN": "NaN", b"": ""}.items():
        etcd.call("kv/txn", success=[kv.put(b"/coord/orders/config/k", stored)])
        assert config["k"] == value
    assert len(etcd.connect(group="orders/config").config) == 0
    assert len(config) == 2


def test_a_foreign_key_in_a_lock_blocks_only_that_lock(etcd):
    client = etcd.connect()
    etcd.call("kv/txn", success=[kv.put(LAYOUT.lock("lock") + b"x", b"{}")])
    with pytest.raises(coord.IdentityError, match="Delete that key"):
        take(client)
    take(client, "lock/x")
    assert client._caller.view.lock_names("lock") == ["lock", "lock/x"]


def test_an_ephemeral_key_belongs_to_its_session(connect):
    one, other = connect("one"), connect("other")
    one.config.put("k", 1, ephemeral=True)
    one.config["k"] = 2
    with pytest.raises(coord.Conflict, match="another live session"):
        other.config["k"] = 3
    one.stop(MAX_WAIT)
    assert "k" not in other.config


def test_a_leader_names_its_successor(connect):
    clients = [connect(name) for name in "abc"]
    first, second, third = (client.election("job", value=client.name.encode()) for client in clients)
    first.volunteer()
    until(lambda: first.is_leader)
    for waiting, election in enumerate((second, third), 1):
        election.volunteer()
        until(lambda waiting=waiting: len(clients[0]._caller.view.lock("election:job").queue) == waiting)
    seen = second.observe()
    assert next(seen).value == b"a"
    first.resign(to="c")
    assert next(filter(None, seen)).value == b"c"


def test_no_client_starts_during_a_move(etcd):
    etcd.call("kv/txn", success=[kv.put(LAYOUT.moving, b"")])
    with pytest.raises(coord.Unavailable, match="coord move"):
        etcd.connect()
    assert [pair.key for pair in kv.scan(etcd.gateway, kv.under(LAYOUT.root), soon())[1]] == [LAYOUT.moving]


def test_probes_and_threads(etcd):
    client = etcd.connect(name="probed")
    client.config.watch(callback=repr)
    until(lambda: not client.health().why_not_ready() and not client.health().why_not_alive())
    assert client.wait_ready() and client.status().quorum_ok
    assert client.config.get("k", min_revision=client.config.put("k", 1)) == 1
    with pytest.raises(coord.Unavailable):
        client.config.get("k", min_revision=1000, timeout=0.1)
    etcd.servers[0].kill()
    until(lambda: "is not responding" in client.health().why_not_ready())
    client.stop()
    until(lambda: not [thread for thread in threading.enumerate() if "probed" in thread.name])


FORK = """
import os, warnings, coord
warnings.simplefilter("ignore", DeprecationWarning)
with coord.connect({!r}, options=coord.Options(session_ttl=120, default_timeout=60)) as here, here.lock("l") as hold:
    watch = here.config.watch()
    if not os.fork():
        try:
            here.config.get("k")
        except coord.ForkedError:
            with coord.connect({!r}) as own:
                own.config.put("k", hold.held(), timeout=60)
        os._exit(0)
    os.wait()
    print(next(watch).value, hold.held())
"""


def test_a_forked_child_makes_its_own_client(etcd, tmp_path):
    assert forked_output(FORK.format(etcd.address, etcd.address), tmp_path) == "False True\n"


def test_the_example_in_the_guide(etcd, tmp_path):
    (code,) = blocks(read("etcd"))
    before, after = code.split("etcd://10.0.0.5:2379,10.0.0.6:2379")
    assert forked_output(before + etcd.address + after, tmp_path) == "{'max': 10} True\n"
