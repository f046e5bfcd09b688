"""A `str` subclass gives the same name as its plain value, wherever the API takes a name, a key or a prefix."""

import enum
import re
from functools import partial

import pytest

import coord
from coord._consensus.security.permissions import TRANSACTIONS
from coord._records.timetable import Timetable
from coord.testing import Group
from support.public_parameters import parameters
from support.shard_workers import Worker, short_delays  # noqa: F401
from support.simulated_databases import Database
from support.waiting import MAX_WAIT, until

#: The parameters that the tests below cover.
COVERED = set()


def covers(**methods):
    """Record the parameters that a test covers. Each keyword is a parameter, and its value lists the methods.

    A test that takes a coordinator runs on one entry point for each way of encoding a name.
    """
    COVERED.update(f"{method}({name})" for name, listed in methods.items() for method in listed.split())
    return pytest.mark.only_on("node", "worker", "cache", "etcd", "postgres")


class Odd(str):
    """Formats differently from its value, like a str enum, and escapes what it is joined with, like `Markup`."""

    def __str__(self):
        return "wrong"

    def __format__(self, spec):
        return "wrong"

    def __add__(self, other):
        return "wrong"

    __radd__ = __add__


def member(value):
    return enum.Enum("Name", {"MEMBER": value}, type=str).MEMBER


def of(cls, methods):
    return " ".join(f"{cls}.{method}" for method in methods.split())


@covers(
    key=of("ConfigMap", "put get entry compare_and_set update setdefault renew pop delete")
    + of(" ConfigMap", "__setitem__ __getitem__ __delitem__")
    + of(" Transaction", "put delete require_exists require_revision require_value"),
    prefix=of("ConfigMap", "keys items values entries watch delete_prefix") + " Transaction.require_empty",
)
def test_keys_and_prefixes(cfg):
    for text in (Odd, member):
        key, under = text("a/k"), text("a/")
        watch = cfg.watch(under, initial=False)
        cfg.compare_and_set(key, 1, revision=cfg.put(key, 0, ttl=MAX_WAIT), ttl=MAX_WAIT)
        assert next(iter(watch)).key == "a/k"
        watch.close()
        cfg.renew(key, MAX_WAIT)
        assert cfg.get(key) == cfg[key] == cfg.entry(key, linearizable=True).value == cfg.setdefault(key, 9) == 1
        assert key in cfg
        assert (cfg.keys(under), cfg.values(under), cfg.items(under)) == (["a/k"], [1], [("a/k", 1)])
        assert [entry.key for entry in cfg.entries(under, linearizable=True)] == ["a/k"]
        with cfg.transaction() as change:
            change.require_exists(key)
            change.require_revision(key, cfg.entry(key).revision)
            change.require_value(key, 1)
            change.require_empty(text("b/"))
            change.put(text("a/other"), 2)
            change.delete(key)
        assert cfg.items() == [("a/other", 2)]
        assert cfg.update(key, lambda value: value + 1, default=2) == cfg.pop(key) == 3
        cfg[key] = 4
        del cfg[key]
        assert not cfg.delete(key)
        assert cfg.delete_prefix(under) == 1


@covers(key=of("ConfigMap", "put_async compare_and_set_async delete_async"))
@pytest.mark.not_on("aio")
def test_keys_of_writes_that_do_not_wait(cfg):
    cfg.compare_and_set_async(Odd("k"), 2, revision=cfg.put_async(Odd("k"), 1).result(MAX_WAIT)).result(MAX_WAIT)
    assert cfg.items() == [("k", 2)]
    assert cfg.delete_async(Odd("k")).result(MAX_WAIT)


@covers(
    name="Lock Election " + of("Coordinator", "lock locked election leader_only once"),
    key="Coordinator.once",
    to="Election.resign",
)
def test_locks_elections_and_jobs(here, other, prefix):
    name = prefix + "n"
    for text in (Odd, member):
        with here.lock(text(name)) as hold:
            assert other.check_sequencer(hold.sequencer)
            assert hold.sequencer.endswith(name)
        for given in (text(name), lambda text=text: text(name)):
            assert here.locked(given)(lambda hold: hold.sequencer)().endswith(name)
        election = here.election(text(name))
        with election.lead(MAX_WAIT) as leadership:
            assert leadership.sequencer.endswith(f"election:{name}")
            assert here.leader_only(text(name))(lambda: "ran")() == "ran"
        assert election.resign(to=text("other"))
        key = text.__name__
        assert here.once(text(name), key=text(key))(lambda: "ran")() == "ran"
        assert here.once(name, key=key)(lambda: "ran")() is None


@covers(name="Job.pause Job.resume")
def test_paused_jobs(here, prefix):
    job = here.once(lambda: f"{prefix}job", key="k")(lambda: None)
    for text in (Odd, member):
        job.pause(name=text(f"{prefix}job"))
        assert job.run().outcome == "paused"
        assert job.resume(name=text(f"{prefix}job"))


@covers(name=of("Coordinator", "schedule unschedule"))
def test_schedules(here, prefix):
    for text in (Odd, member):
        name = prefix + text.__name__
        job = here.schedule(text(name), text("@yearly"), tz=text("UTC"))(lambda hold: hold.sequencer)
        assert job().endswith(f"once:{name}")
        path = Timetable("@yearly", "UTC").path(name)
        stored = until(partial(here.config.get, path), "the timetable's key")
        assert stored["tz"] == "UTC"
        assert here.unschedule(text(name))
    here.stop()


@covers(name="Coordinator.schedule_set", item=of("ScheduleSet", "set remove pause resume trigger"))
@pytest.mark.only_on("node")
def test_schedule_sets(here, prefix):
    for text in (Odd, member):
        name = prefix + text.__name__
        reports = here.schedule_set(text(name), tz=text("UTC"))(lambda item: None)
        reports.set(text("a"), text("@yearly"))
        assert reports.items()["a"][:2] == ("0 0 1 1 *", "UTC")
        reports.pause(text("a"))
        assert reports.trigger(text("a"), timeout=MAX_WAIT).outcome == "ran"
        assert reports.resume(text("a"))
        assert reports.remove(text("a"))
        assert here.unschedule(name)
    here.stop()


@covers(
    name="Party Barrier DoubleBarrier Counter " + of("Coordinator", "party barrier double_barrier counter"),
    member="Party Coordinator.party",
)
def test_recipes(here):
    for text in (Odd, member):
        name = text.__name__
        here.counter(text(name)).add(2)
        assert here.counter(name).get() == 2
        assert here.barrier(text(name)).create()
        assert here.barrier(name).remove()
        with here.party(text(name), member=text("m")) as party:
            assert list(here.party(name).members()) == ["m"]
            assert list(party.members()) == ["m"]
        barrier = here.double_barrier(text(f"{name}-double"), 1)
        assert barrier.enter(MAX_WAIT)
        assert any(f"/{name}-double/" in key for key in here.config.keys("coord/"))
        assert barrier.leave(MAX_WAIT)


@covers(name="Shards Coordinator.shards", prefix="Shards Coordinator.shards")
def test_shards(here, prefix):
    for text in (Odd, member):
        name, under = prefix.replace("/", "-") + text.__name__, f"{prefix}{text.__name__}/"
        here.config[f"{under}item"] = 1
        worker = Worker(here.shards(text(name), prefix=text(under)))
        worker.wait_for(1)
        assert f"{worker.shards.name}" == name
        owners = here.shards(name, prefix=under).owners
        until(lambda owners=owners, under=under: owners() == {f"{under}item": here.name}, "the owners")
        assert worker.shards.close()


@covers(name="Register " + of("Coordinator", "register decide decided forget"), prefix="Coordinator.registers")
@pytest.mark.needs("registers")
def test_registers(here, prefix):
    for text in (Odd, member):
        name = prefix + text.__name__
        here.register(text(name)).set(1)
        assert here.register(name).get() == 1
        assert here.registers(text(name)) == [name]
        assert here.decide(text(name), 1) == here.decide(name, 2) == here.decided(text(name)) == 1
        assert here.forget(text(name))


@covers(
    name="Transactions.register DistributedTransaction.enlist " + of("ThreePhaseTransaction", "enlist call"),
    member="ThreePhaseTransaction.call",
    participants="ThreePhaseTransaction Coordinator.transaction",
)
def test_resources_of_transactions():
    databases = {name: Database("db", name, False) for name in "abc"}
    with Group(virtual=True) as group:
        for name, database in databases.items():
            group[name].transactions.register(
                Odd("db"), connect=database.connect, work=lambda at, row: at.rows.add(row)
            )
        group["a"].register("ready").get(timeout=MAX_WAIT)
        group.wait_until(lambda: group["a"].lock(f"{TRANSACTIONS}db@a").locked())
        with group["a"].transaction() as transaction:
            transaction.enlist(databases["a"].connect(), name=member("db")).rows.add(1)
            transaction.put("k", 1)
            assert [branch.key for branch in transaction._commit.branches] == ["db@a"]
        with group["a"].transaction(protocol="3pc", participants=[Odd("b"), member("c")]) as transaction:
            transaction.enlist(databases["a"].connect(), name=Odd("db")).rows.add(2)
            transaction.call(Odd("b"), Odd("db"), 2)
        group.wait_until(lambda: (databases["a"].rows, databases["b"].rows) == ({1, 2}, {2}))


@covers(name=of("Cluster", "add promote demote replace remove"), to="Cluster.transfer_leadership")
@pytest.mark.not_on("worker", "etcd", "postgres")
def test_members(create, tmp_path):
    here = create().start()
    cluster, name = here.cluster, Odd("new")
    cluster.add(name, Odd(f"ipc://{tmp_path}/1"), learner=True, timeout=MAX_WAIT)
    cluster.replace(name, f"ipc://{tmp_path}/2", timeout=MAX_WAIT)
    with pytest.raises(coord.MembershipError, match="'new' is already a learner"):
        cluster.demote(name, timeout=MAX_WAIT)
    assert [each.name for each in cluster.members()] == ["c", "new"]
    with pytest.raises(coord.Unavailable, match="already the Raft leader"):
        cluster.transfer_leadership(Odd("c"), MAX_WAIT)
    cluster.remove(name, timeout=MAX_WAIT)
    with pytest.raises(coord.MembershipError, match="'new'"):
        cluster.promote(name, timeout=MAX_WAIT)


@covers(name="Node Client connect open", group="Node Client connect open", cache="Client connect open", process="open")
def test_constructors(tmp_path):
    address, names = f"ipc://{tmp_path}/m", {"name": Odd("m"), "group": member("g")}
    with coord.Node(**names, bind=address, peers={Odd("m"): Odd(address)}, data_dir=None, registry=None) as node:
        assert (f"{node.name}", f"{node.group}") == ("m", "g")
        with coord.connect(Odd(address), name=Odd("c"), group=Odd("g"), cache=[Odd("a/")]) as client:
            client.config["a/k"] = 1
            assert (f"{client.name}", client.config["a/k"]) == ("c", 1)
    with coord.open(**names, process=Odd("p"), cache=[Odd("a/")], data_dir=tmp_path / "d", registry=None) as here:
        here.config["a/k"] = 1
        assert (f"{here.group}", here.config["a/k"]) == ("g", 1)
        assert "wrong" not in here.name


@covers(name="from_env", group="from_env")
def test_from_env(tmp_path):
    with coord.from_env(name=Odd("m"), group=member("g"), data_dir=Odd(str(tmp_path)), registry=None) as here:
        assert (f"{here.group}", here.name[:2]) == ("g", "m-")


@covers(resource=of("FenceGuard", "accept check newest writing"))
def test_fenced_resources(tmp_path):
    for guard in (coord.FenceGuard(), coord.FenceGuard.sqlite(tmp_path / "db")):
        assert guard.accept(Odd("r"), 2)
        guard.check(member("r"), 3)
        with guard.writing(Odd("r"), 4):
            pass
        assert guard.newest("r") == guard.newest(Odd("r")) == 4


#: Objects that coord creates, and methods that only compare their argument.
EXEMPT = re.compile(
    r"(Conflict|Entry|Event|Health|HeuristicMixed|Hold|JobRun|Reconciler|Leader|LockInfo|Member|Moved|Problem"
    r"|StaleToken|Status|Watch|Work|Keys\.\w+|Permissions\.\w+|Transactions\.resolve)\("
)


def test_every_name_key_and_prefix_is_covered():
    named = r"\((name|item|key|prefix|to|member|resource|group|cache|process|participants|finished)\)"
    found = {
        label for label, annotation in parameters(coord).items() if re.search(named, label) and "str" in annotation
    }
    assert {label for label in found if not EXEMPT.match(label)} == COVERED
