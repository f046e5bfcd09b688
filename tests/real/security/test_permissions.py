"""The permissions of client keys: access by prefix, and membership changes only for admins."""

import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

import coord
from coord._consensus.security.permissions import DEFAULT_PERMISSIONS, Permissions, parse_permissions
from coord._consensus.wire.version import NEWEST
from real.security.secure_group import SecureGroup
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


def refused(what: str, call: Callable[[], object]) -> None:
    with pytest.raises(coord.AuthenticationError, match=f"does not let it {what}"):
        call()


def test_access_to_the_map_is_limited_by_prefix(
    locked: SecureGroup, restricted_client: Callable[..., coord.Client]
) -> None:
    locked.nodes["a"].config["config/url"] = "x"
    jobs = restricted_client("jobs", "read=config/", "write=jobs/")
    config = jobs.config
    config["jobs/1"] = 1
    assert config["config/url"] == "x" and config["jobs/1"] == 1
    assert config.update("jobs/1", lambda value: value + 1) == 2
    assert config.keys("jobs/") == ["jobs/1"]
    replica = locked.nodes["a"]._caller.running_loop().engine
    until(lambda: replica.machine.protocol == NEWEST, "the newest cluster protocol version")
    with config.transaction() as change:
        change.require_revision("config/other", coord.ABSENT)
        change.require_exists("config/url")
        change.require_empty("config/other")
        change.put("jobs/2", 2)
    for requirement in ("require_exists", "require_empty"):
        transaction = config.transaction()
        getattr(transaction, requirement)("other")
        refused("read 'other'", transaction.commit)
    refused("write 'config/url'", lambda: config.put("config/url", "y"))
    refused("write 'config/url'", lambda: config.delete("config/url"))
    refused("write 'other'", lambda: config.put_async("other", 1).result(timeout=MAX_WAIT))
    refused("read 'other'", lambda: config["other"])
    refused("read ''", config.keys)
    transaction = config.transaction()
    transaction.put("jobs/3", 3)
    transaction.put("other", 3)
    refused("write 'other'", transaction.commit)
    refused("watch 'other'", lambda: next(config.watch("other")))
    # The refusals have not ended the session.
    config["jobs/3"] = 3
    assert dict(locked.nodes["b"].config.items("jobs/", linearizable=True))["jobs/1"] == 2
    assert locked.nodes["a"].config.entry("other", linearizable=True) is None


def test_locks_and_elections(restricted_client: Callable[..., coord.Client]) -> None:
    one = restricted_client("one", "lock=reports/")
    with one.lock("reports/nightly") as hold:
        assert hold.held()
    with one.election("reports/leader").lead(timeout=MAX_WAIT):
        pass
    refused("lock 'other'", one.lock("other").acquire)
    refused("lock 'other'", one.lock("other").describe)
    assert len(one._caller.view.locks(["reports/a", "reports/b"])) == 2
    refused("lock 'other'", lambda: one._caller.view.locks(["reports/a", "other"]))
    refused("lock 'election:other'", one.election("other").leader)
    with pytest.raises(coord.LockTimeout, match="does not let it lock 'election:other'"), one.election("other").lead(1):
        raise AssertionError("the client leads without the permission")
    refused("write 'k'", lambda: one.config.put("k", 1))


def _await_newest(locked: SecureGroup) -> None:
    replicas = [node._caller.running_loop().engine for node in locked.nodes.values()]
    until(lambda: all(one.machine.protocol == NEWEST for one in replicas), "the newest cluster protocol version")


def test_registers_and_decisions(locked: SecureGroup, restricted_client: Callable[..., coord.Client]) -> None:
    _await_newest(locked)
    locked.nodes["a"].register("config/url").set("x")
    jobs = restricted_client("jobs", "read=config/", "write=jobs/")
    assert (jobs.register("jobs/count").increment(), jobs.decide("jobs/1", "me")) == (1, "me")
    refused("write 'config/url'", lambda: jobs.register("config/url").set("y"))
    refused("write 'config/url'", jobs.register("config/url").delete)
    refused("write 'config/1'", lambda: jobs.decide("config/1", "me"))
    refused("write 'config/1'", lambda: jobs.forget("config/1"))
    refused("read 'other'", jobs.register("other").get)
    refused("read 'other'", lambda: jobs.decided("other"))
    assert jobs.register("config/url").get() == "x"


def test_two_phase_commits(locked: SecureGroup, restricted_client: Callable[..., coord.Client], tmp_path: Path) -> None:
    def order(client: coord.Client, key: str) -> None:
        with client.transaction() as tx:
            tx.enlist(database, name="orders")
            database.execute("INSERT INTO orders VALUES (?)", (key,))
            tx.put(key, 1)

    _await_newest(locked)
    may, may_not = (
        restricted_client("may", "write=jobs/", "lock=coord/transactions/"),
        restricted_client("not", "write=jobs/"),
    )
    with closing(sqlite3.connect(tmp_path / "orders.db")) as database:
        database.execute("CREATE TABLE orders (key)")
        order(may, "jobs/1")
        for client, key in (may, "other"), (may_not, "jobs/2"):
            with pytest.raises(coord.CoordError, match="does not let it"):
                order(client, key)
        assert database.execute("SELECT key FROM orders").fetchall() == [("jobs/1",)]
    assert may.config.keys("jobs/") == ["jobs/1"]
    refused("lock 'coord/transactions/'", may_not.transactions.in_doubt)


def test_a_read_only_client_observes_locks_and_elections(
    locked: SecureGroup, restricted_client: Callable[..., coord.Client]
) -> None:
    node = locked.nodes["a"]
    node.config["k"] = 1
    observer, one = restricted_client("observer", "read="), restricted_client("one", "read=reports/")
    with node.lock("reports/nightly") as hold, node.election("boss").lead(timeout=MAX_WAIT):
        for reader in (observer, one):
            # After this read, the client sees both grants, whichever member it is attached to.
            reader.config.get("reports/x", linearizable=True)
            assert [holder.token for holder in reader.lock("reports/nightly").describe().holders] == [hold.token]
        leader = observer.election("boss").leader()
        assert leader is not None and leader.name == "a"
        refused("lock 'election:boss'", one.election("boss").leader)
    assert observer.config["k"] == 1
    refused("lock 'reports/nightly'", observer.lock("reports/nightly").acquire)
    refused("write 'k'", lambda: observer.config.put("k", 2))
    refused("transfer Raft leadership or change the membership", lambda: observer.cluster.remove("c"))


def test_only_an_admin_changes_the_members(locked: SecureGroup, restricted_client: Callable[..., coord.Client]) -> None:
    usual, admin = restricted_client("usual", options=STEADY), restricted_client("admin", "admin", options=STEADY)
    usual.config["anything"] = 1
    assert [member.name for member in usual.cluster.members()] == ["a", "b", "c"]
    refused("transfer Raft leadership or change the membership", lambda: usual.cluster.remove("c"))
    refused("transfer Raft leadership", usual.cluster.transfer_leadership)
    # Remove neither the leader, which handles the request, nor the member that forwards the response.
    leader = until(admin.cluster.leader, "the client knows the leader")
    name = next(name for name in "abc" if name not in (admin.home, leader))
    admin.cluster.remove(name)
    assert [member.name for member in admin.cluster.members()] == [each for each in "abc" if each != name]


def test_permissions_are_revoked_while_the_client_is_attached(
    locked: SecureGroup, restricted_client: Callable[..., coord.Client]
) -> None:
    one = restricted_client("one")
    one.config["k"] = 1
    locked.lines[-1] += " read="
    locked.write_list()

    def denied() -> bool:
        try:
            one.config["k"] = 2
        except coord.AuthenticationError:
            return True
        return False

    until(denied, "writes to be refused")
    assert one.config["k"] in (1, 2)


def test_parsing_permissions() -> None:
    assert parse_permissions([]) == DEFAULT_PERMISSIONS
    assert parse_permissions(["admin"]) == DEFAULT_PERMISSIONS._replace(admin=True)
    assert parse_permissions(["write=a/", "write=b/", "lock="]) == Permissions((), ("a/", "b/"), ("",), False)
    for wrong in ("a/", "wirte=a/", "read", "admin=yes"):
        with pytest.raises(ValueError, match="is not a permission"):
            parse_permissions([wrong])


def test_only_an_admin_ends_sessions(locked: SecureGroup, restricted_client: Callable[..., coord.Client]) -> None:
    node = locked.nodes["a"]
    for name, permissions in {"usual": (), "writer": ("write=",), "one": ("write=coord/",)}.items():
        config, cluster = (client := restricted_client(name, *permissions)).config, client.cluster
        refused(r"end a session \(requires admin\)", lambda cluster=cluster: cluster.end_session(node.session.id))
        config["coord/other"] = "coord/ending/ as a value"
    restricted_client("operator", "admin").cluster.end_session(7)
    assert node.config.keys("coord/ending/", linearizable=True) == [f"coord/ending/{7:016x}"]
