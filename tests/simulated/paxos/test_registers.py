"""Registers, decisions and three-phase commit, as their callers see them."""

import sqlite3

import pytest

import coord
from coord._consensus.machine.roster import Roster, Seat
from coord._consensus.paxos.operations import INCREMENT, RegisterCall
from coord._extensions.register import CACHE_SECONDS
from coord.testing import Group
from support.simulated_databases import Database
from support.storage_state import segment_count

pytestmark = pytest.mark.quick


@pytest.fixture
def group(request):
    with Group(virtual=True, options=coord.Options(**getattr(request, "param", {}))) as group:
        group["a"].register("first").get()
        group.run(1)
        yield group


def member(node):
    return node._caller.loop.engine


def paxos(node):
    return member(node).registers.paxos


def test_the_basic_register_operations(group):
    here, there = group["a"].register("r"), group["b"].register("r")
    assert (here.get("none"), here.entry(), here.delete()) == ("none", None, False)
    version = here.compare_and_set(None, version=coord.ABSENT)
    assert there.entry() == (None, version)
    for wrong in (
        there.increment,
        lambda: there.delete(version=version + 1),
        lambda: there.compare_and_set(1, version=0),
    ):
        with pytest.raises(coord.Conflict):
            wrong()
    assert there.update(lambda value: value + 1 if value else here.set(5)) == 6
    assert (here.delete(), there.increment((1 << 63) - 1)) == (True, (1 << 63) - 1)
    with pytest.raises(coord.Conflict):
        here.increment()
    with pytest.raises(coord.QuotaExceeded):
        here.set(bytes((64 << 10) + 1))
    assert member(group["a"]).report.build()["registers"] == [{"name": "r", "kind": "register", "version": version + 4}]


def test_paxos_does_not_start_before_the_first_register_is_used():
    with Group(virtual=True) as group:
        group["a"].config["k"] = 1
        group.run(5)
        assert [paxos(node) for node in group.running] == [None] * 3


def test_repeated_writes_skip_the_prepare_phase_and_reads_write_nothing(group):
    counts, register = paxos(group["b"]).proposer.counts, group["b"].register("r")
    for _ in range(5):
        register.increment()
    assert (counts["prepares"], counts["accepts"]) == (1, 5)
    group.run(1)
    before = [member(node).counters.persists for node in group.running]
    assert [node.register("r").get() for node in group.running] == [5] * 3
    assert [member(node).counters.persists for node in group.running] == before
    assert {paxos(node).context.due for node in group.running} == {float("inf")}


@pytest.mark.parametrize("fault", [Group.kill, Group.pause])
def test_a_register_stays_available_when_the_leader_that_owns_it_fails(group, fault):
    leader, other = group.leader(), group.followers()[0]
    other.register("r").increment()
    paxos(leader).context.see(50)
    group.after(0.0, paxos(leader).add, RegisterCall(INCREMENT, "rr", bool, number=1))
    leader._caller.loop.post(bool)
    other.register("r").increment()
    assert paxos(other).proposer.counts["forwards"]
    fault(group, leader)
    assert other.register("r").increment(timeout=0.1) == 4


def test_errors_say_whether_a_write_happened(group):
    warm, cold = group["a"].register("warm"), group["a"].register("cold")
    warm.increment()
    group.partition(["a"])
    with pytest.raises(coord.RegisterUnknown) as caught:
        warm.increment(timeout=1)
    with pytest.raises(coord.RegisterUnknown):
        caught.value.resolve(timeout=1)
    for call in (cold.increment, warm.increment, warm.get):
        with pytest.raises(coord.Unavailable):
            call(timeout=1)
    assert group["b"].register("warm").increment() == 2
    group.heal()
    assert (caught.value.resolve(), warm.get(), cold.get()) == (3, 3, None)


@pytest.mark.parametrize("group", [{"max_registers": 2}], indirect=True)
def test_the_first_decision_wins_until_it_is_forgotten(group):
    a, b, _ = group.running
    assert (b.decided("job"), a.decide("job", "a"), b.decide("job", "b"), a.decide("other", 1)) == (None, "a", "a", 1)
    with pytest.raises(coord.QuotaExceeded, match="max_registers"):
        b.decide("third", 3)
    now = group.now
    assert (b.decided("job"), a.decide("job", 0), group.now) == ("a", "a", now)
    assert (a.forget("job"), a.decided("job"), b.decide("third", 3), a.registers()) == (True, None, 3, [])
    group.run(CACHE_SECONDS)
    assert b.decided("job") is None


@pytest.mark.parametrize("group", [{"max_registers": 2}], indirect=True)
def test_a_majority_decides_whether_the_quota_is_exceeded(group):
    a = group["a"]
    for name in "xy":
        a.decide(name, 1)
    group.run(1)
    group.kill("c")
    for name in "xy":
        a.forget(name)
    c = group.restart("c")
    assert c.decide("new", 1) == 1, "only c, which missed the deletes, counts two decisions"
    group.kill("b")
    with pytest.raises(coord.QuotaExceeded):
        c.decide("without a majority for it", 1)
    assert c.forget("new")


def test_a_decision_that_was_sent_stays_unknown_when_its_member_stops(group):
    a = group["a"]
    a.forget("job")
    group.partition(["a"])
    group.after(0.5, group.kill, "a")
    with pytest.raises(coord.RegisterUnknown):
        a.decide("job", "a")
    assert group.restart("a")
    group.kill("c")
    group.heal()
    assert group["b"].decided("job") == "a"


def test_tombstones_are_dropped_once_all_acceptors_are_reachable(group):
    paxos(group["a"])._collector.keep = 5
    group.pause("c")
    for number in range(20):
        version = group["a"].register(str(number)).set(1)
        group["a"].register(str(number)).delete()
    group.run(5)
    assert len(paxos(group["b"]).acceptor.tombstones) == 20
    group.resume("c")
    group.wait_until(lambda: not any(paxos(node).acceptor.cells for node in group.running))
    assert group["b"].register("0").set(1) > version + 1


@pytest.mark.parametrize("group", [{"snapshot_entries": 100}], indirect=True)
@pytest.mark.parametrize("busy", ["register", "map"])
def test_the_log_is_compacted_under_register_or_config_writes(group, busy):
    group["a"].register("old").set("kept")
    for number in range(900):
        value = bytes(6000)
        group["a"].register("r").set(value) if busy == "register" else group["a"].config.put("k", value)
        assert segment_count(member(group["a"]).storage) < 10, number
    for name in "abc":
        group.kill(name)
    group.restart("a")
    assert group.restart("b").register("old").get() == "kept"


def three_phase(group, work=lambda connection, row: connection.rows.add(row)):
    """Prepare a transaction that writes one row on a, the coordinator, and one on b. c is a witness that can connect to
    the database of a.
    """
    databases = [Database("db", name, False) for name in "ab"]
    for name, database in zip("abc", [*databases, databases[0]], strict=True):
        group[name].transactions.register("db", connect=database.connect, work=work)
    group.run(1)
    tx = group["a"].transaction(protocol="3pc", participants=["b", "c"])
    tx.enlist(databases[0].connect(), name="db").rows.add("row")
    tx.call("b", "db", "row")
    return tx, databases


def test_one_vote_against_aborts(group):
    tx, databases = three_phase(group, lambda *arguments: 1 / 0)
    with pytest.raises(coord.TransactionAborted, match="'b' voted no: ZeroDivision") as caught:
        tx.commit()
    assert not (caught.value.retryable or any(one.rows or one.prepared for one in databases))


@pytest.mark.parametrize("where", ["coordinator", "participant"])
@pytest.mark.parametrize(("error", "retryable"), [(ConnectionError(), True), (sqlite3.IntegrityError(), False)])
def test_only_a_transient_error_is_retryable(group, where, error, retryable):
    def fail(*arguments):
        raise error

    tx, _ = three_phase(group, fail) if where == "participant" else three_phase(group)
    if where == "coordinator":
        tx._branches[0].participant.tpc_prepare = fail
    with pytest.raises(coord.TransactionAborted, match=type(error).__name__) as caught:
        tx.commit()
    assert caught.value.retryable == retryable


def test_the_others_finish_the_branch_of_a_dead_coordinator(group):
    tx, databases = three_phase(group)

    def kill_after_precommit():
        record = paxos(group["b"]).commits.records.get(tx.id)
        group.kill("a") if record and record.state.cell[2] else group.after(0.0001, kill_after_precommit)

    kill_after_precommit()
    with pytest.raises(coord.TransactionInDoubt):
        tx.commit()
    assert group["b"].transactions.resolve(tx.id).state == "committed"
    group.wait_until(lambda: all(one.rows for one in databases))
    group.restart("a").transactions.register("db", connect=databases[0].connect)
    group.wait_until(lambda: not any(paxos(node).commits.records for node in group.running))


def test_a_partitioned_participant_keeps_its_branch_and_reports_it_as_blocked(group):
    tx, databases = three_phase(group)
    b = group["b"]

    def cut_off_after_the_votes():
        record = paxos(group["a"]).commits.records.get(tx.id)
        if record and record.state.cell[2]:
            group.partition(["b"])
        else:
            group.after(0.0001, cut_off_after_the_votes)

    cut_off_after_the_votes()
    tx.commit()
    assert [one.id for one in group.wait_until(b.transactions.blocked)] == [tx.id]
    assert [one["state"] for one in member(b).report.build()["transactions"]] == ["blocked"]
    assert databases[1].prepared and not databases[1].rows
    group.heal()
    group.wait_until(lambda: databases[1].rows)
    assert not b.transactions.blocked()


def test_a_commit_is_remembered_for_its_pending_branch_when_all_participants_are_replaced(group):
    """This happens after `coord recover`.

    If the commit were forgotten, the branch would be rolled back as an orphan.
    """
    tx, databases = three_phase(group)
    b, resource = group["b"], group["b"].transactions._resources["db", None]
    work = resource.work

    def work_and_lose_the_database(connection, row):
        work(connection, row)
        resource.connect = lambda: 1 / 0

    resource.work = work_and_lose_the_database
    tx.commit()
    group.run(1)
    group.partition(["b"])
    paxos(b).adopt(Roster(100, (Seat(100, "b", member(b).identity.incarnation, 0),), (100,), (), 100))
    group.run(5)
    assert b.transactions.status(tx.id).pending
    resource.connect = databases[1].connect
    group.wait_until(lambda: not (databases[1].prepared or paxos(b).commits.records), 70)
    assert databases[1].rows == {"row"}


def test_a_branch_that_was_prepared_after_its_abort_is_rolled_back(group):
    tx, databases = three_phase(group)
    databases[0].prepared[tx._branches[0].participant.xid] = {"late"}
    group.wait_until(lambda: not databases[0].prepared, 70)
    assert not databases[0].rows


def test_three_phase_commit_rejects_invalid_use(group):
    tx, _ = three_phase(group)
    for reason, wrong in {
        "At least three participants": lambda: group["a"].transaction(protocol="3pc", participants=["a", "b"]),
        "is not a member": lambda: group["a"].transaction(protocol="3pc", participants=["b", "client"]),
        "cannot use the config map or locks": lambda: tx.put("k", 1),
        "not one of the other": lambda: tx.call("d", "db"),
    }.items():
        with pytest.raises(coord.ConfigurationError, match=reason):
            wrong()
    member(group["c"]).registers.volatile = True
    with pytest.raises(coord.TransactionAborted, match="no data_dir"):
        tx.commit()


def test_frames_must_have_room_for_a_value():
    sizes = {"max_value_bytes": 1 << 10, "max_transaction_bytes": 4 << 10, "max_frame_bytes": 128 << 10}
    sizes |= dict.fromkeys(("max_batch_bytes", "max_append_bytes", "snapshot_chunk_bytes"), 40 << 10)
    with Group(virtual=True, options=coord.Options(**sizes)) as group:
        with pytest.raises(coord.ConfigurationError, match="max_frame_bytes"):
            group["a"].register("r").get()
        with pytest.raises(coord.ConfigurationError, match="max_frame_bytes"):
            group["a"].transaction(protocol="3pc", participants=["b", "c"])
