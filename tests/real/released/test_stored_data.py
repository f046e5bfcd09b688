"""The data that each release stored opens without loss. stored/README.md describes the data."""

import json
import time
from base64 import b64encode
from pathlib import Path

import pytest

from real.released.member import CHRISTMAS, ERA
from real.released.stored_groups import STORED, StoredGroup, assert_same, covers, load, needs_clock, restore
from support.command_line import run
from support.etcd_servers import Etcd
from support.waiting import LONG_WAIT, until

#: Data with the first prefix is in a snapshot, and data with the second prefix is in the log after that snapshot.
PREFIXES = ("early", "late")
#: Seconds for which a test watches for runs that must not start.
WATCH = 3
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
#: Since 0.5.0, a row on PostgreSQL has the server's start time plus the database's OID.
STARTED = """pg_postmaster_start_time()
    + interval '1 microsecond' * (SELECT oid::bigint FROM pg_database WHERE datname = current_database())"""
VALUES = {
    "text": "postgres://10.0.0.5/orders",
    "ünïcode": "grüße, 世界 \U0001f680",
    "int": 2**53 + 1,
    "float": 0.1,
    "none": None,
    "true": True,
    "list": [1, "two", [3.0, None]],
    "dict": {"a": {"b": [1]}},
    "bytes": b"\x00\xff",
}
#: The export also has values that JSON could confuse.
EXPORTED = {
    **VALUES,
    "whole float": 1.0,
    "large": 1e300,
    "unsorted": {"b": 1, "a": [b""]},
    "like bytes": {"$bytes": "AP8="},
    "unprintable": "a\r\n\x00\u2028",
}


@pytest.fixture
def group(harness):
    return StoredGroup(harness)


def check_state(members, expected, kinds=("keys", "registers", "decisions", "members")):
    for member in members:
        # `expires` is None just after the start.
        member.until("any(entry.expires for entry in entries())")
        for kind in kinds:
            assert_same(member.ask(f"{kind}()"), expected[kind])


def check_holds(group, member, expected):
    holds = {
        lock["name"]: [[hold["token"], hold.get("cached", False)] for hold in lock["holders"]]
        for lock in group.command("lock", "ls")
        if lock["holders"]
    }
    assert holds == expected["holds"]
    assert member.next_token("new") > max(token for [(token, _)] in holds.values())


def check_pauses_and_attempts(group, expected):
    jobs = {job["name"]: job for job in group.command("job", "ls")}
    for name, wanted in expected["jobs"].items():
        job = jobs[name]
        if job["attempts"] and job["attempts"][0]["number"] > 1:  # the list has only the last attempt
            job = group.command("job", "show", name)
        assert covers(job, wanted), name


def check_jobs_v4(group, member, expected, prefixes):
    check_pauses_and_attempts(group, expected)
    for at in prefixes:
        for name, outcome in {
            "paused": "paused",
            "paused-for": "paused",
            "resumed": "ran",
            "triggered": "done",
        }.items():
            assert member.ask(f"yearly('{at}/{name}').run(due=CHRISTMAS).outcome") == outcome
        assert member.ask(f"job('{at}/fails', 'k', attempts=3)") == "given_up"
        assert member.ask(f"job('{at}/recovers', 'k')") == "done"
        assert member.ask(f"job('{at}/too-slow', 'k', attempts=1)") == "given_up"
        assert group.command("job", "resume", f"{at}/paused")["resumed"]


def check_data_v5(group, member, expected):
    # The holder's session lasts for another 300 s.
    assert all(map(member.is_valid, expected["sequencers"].values()))
    check_holds(group, member, expected)
    check_pauses_and_attempts(group, expected)
    for at in PREFIXES:
        successes = member.ask(
            f"{{name: due.timestamp() for name, each in declare_v5('{at}').items() if (due := each.last_success())}}"
        )
        assert successes == {"at-once": 6 * ERA, "gave-up": 1750000000, "backfilled": 5 * ERA}
    time.sleep(WATCH)
    assert member.ask("runs") == []
    for at in PREFIXES:
        assert group.command("job", "resume", f"{at}/pending")["resumed"]
    member.until("len(runs) >= 2")
    assert sorted(member.ask("runs")) == [[f"{at}/pending", 6 * ERA] for at in PREFIXES]
    stored = member.ask("dict(node.config.items('coord/schedule/', linearizable=True))")
    assert len(stored) == 14, "twelve timetables and two backfills"
    for key in (key for key in stored if "/jittered/" in key):
        for field in ("since", "start"):
            assert stored[key][field] == expected["keys"][key][0][field]


def check_data_v6(group, member, expected):
    assert_same(member.ask("lasting_keys()"), expected["keys"])
    fields = ("kind", "item", "by", "at", "failures", "error")
    failures = {each["name"]: [each[field] for field in fields] for each in group.command("status")["failures"]}
    assert failures == expected["failures"]
    assert member.next_token("busy") > expected["token"]


@pytest.mark.slow
def test_group_1(group):
    expected = group.unpack(1)
    a, b, c = group.start_all()
    for member in (a, b, c):
        found = member.ask("dict(node.config.items(linearizable=True))")
        assert {key: found[key] for key in expected["values"]} == expected["values"]
        assert "many/3" not in found
    assert c.ask("node.config.entry('plain/text').revision") == expected["revision"]
    assert c.ask("node.config.entry('many/0').version") == expected["version"]
    assert b.next_token("reports") > expected["token"]
    a.ask("node.config.put('new', 1)")


@pytest.mark.slow
def test_group_2(group):
    expected = group.unpack(2)
    a, b, d = group.start_all("abd")
    check_state([a, b, d], expected)
    assert a.ask("[each.state for each in node.transactions.in_doubt()]") == ["intent"]
    a.ask("node.transactions.register('orders', connect=connect)")
    b.until("node.config.get('early/doubt') == 'paid'")
    b.until("not {'early/ephemeral', 'late/ephemeral', 'late/brief'} & {*node.config}")
    for at in PREFIXES:
        assert b.next_token(at) > expected["tokens"][at]
        assert b.ask(f"job('{at}/report', '2026-12-25')") == "done"
        assert b.ask(f"job('{at}/report', '2026-12-24')") == "done"
        assert b.ask(f"job('{at}/fails', 'k', attempts=1)") == "given_up"
        assert b.ask(f"job('{at}/cut-off', 'k')") == "ran"
        assert d.ask(f"node.decide('{at}/int', 0)") == VALUES["int"]
        assert d.ask(f"node.decide('{at}/gone', 2)") == 2
        assert d.ask(f"node.register('{at}/count').increment()") == 6
        assert d.ask(f"node.counter('{at}').add()") == 8


@pytest.mark.slow
@needs_clock("2026-12-28", "2036-06-01")
def test_group_3(group):
    expected = group.unpack(3)
    voters = group.start_all()
    a, b, c = voters
    check_state(voters, expected)
    learner = group.start("d", "abcd")
    assert a.ask("started_at()") == expected["started at"]
    sizes = {each["name"]: each["items"] for each in group.command("shards", "ls")}
    assert sizes == {"early-mail": 8, "early-sync": 3, "late-mail": 8, "late-sync": 3}
    for at in PREFIXES:
        assert b.ask(f"node.transactions.status({expected[at]['transaction']!r}).state") == "committed"
        assert c.ask(f"node.decide('{at}/ttl', 0)") == VALUES["dict"]
        for member in voters:
            assert member.ask(f"declare_v3('{at}', {expected[at]['interval']})") == "done"

    def tokens():
        return {item: token for member in voters for item, token in member.ask("tokens").items()}

    until(lambda: len(tokens()) == sum(sizes.values()), "every item has had an owner", LONG_WAIT, interval=0.2)
    for at in PREFIXES:
        for item, before in expected[at]["tokens"].items():
            assert tokens()[item] > before
        b.until(f"[run['state'] for run in node.config.values('coord/once/{at}/cut-off/')] == ['done']")
    # Depending on the date, the nightly job may catch up on one night.
    runs = sorted(run for member in voters for run in member.ask("runs") if "nightly" not in run[0])
    assert runs == [[f"{at}/cut-off", 6 * expected[at]["interval"]] for at in PREFIXES]
    since = a.ask("{key: value['since'] for key, value in node.config.items('coord/schedule/', linearizable=True)}")
    assert since == {key: row[0]["since"] for key, row in expected["keys"].items() if key.startswith("coord/schedule/")}
    learner.until(f"node.config.get('late/order') == 'paid' and members() == {expected['members']}")


@pytest.mark.slow
@needs_clock("2026-12-29", "2036-12-01")
def test_group_4(group):
    expected = group.unpack(4)
    a, b, c = group.start_all()
    for member in (a, b, c):  # the holders' sessions last for another 300 s
        valid = {lock for lock, sequencer in expected["sequencers"].items() if member.is_valid(sequencer)}
        assert valid == {"early-held", "late-held"}
    check_state([a, b, c], expected)
    check_holds(group, b, expected)
    check_jobs_v4(group, b, expected, PREFIXES)
    for at in PREFIXES:
        c.ask(f"yearly('{at}/requested')")
        records = f"node.config.values('coord/once/{at}/requested/')"
        c.until(f"[(run['state'], run['triggered_by']) for run in {records}] == [('done', 'operator@example')]")
    for name in expected["holds"]:
        assert b.ask(f"node.lock('{name}').acquire(blocking=False)") is None
    assert c.ask("runs") == [[f"{at}/requested", CHRISTMAS.replace(year=2025).timestamp()] for at in PREFIXES]


@pytest.mark.slow
@needs_clock("2026-12-29", "2036-03-01")
def test_group_5(group):
    expected = group.unpack(5)
    members = group.start_all()
    check_state(members, expected)
    check_data_v5(group, members[1], expected)


@needs_clock("2026-12-31", "2036-12-01")
@pytest.mark.skipif(not BOOT_ID.exists(), reason="platform: needs the boot ID of Linux")
def test_group_6_after_a_kill(group):
    expected = group.unpack(6)
    with (group.directory / "a/unsynced").open("r+b") as marker:
        marker.write(BOOT_ID.read_bytes().strip())
    member = group.open()
    assert member.ask("node.lock('new').acquire(blocking=False) is not None")
    check_data_v6(group, member, expected)


@needs_clock("2026-12-31", "2036-12-01")
def test_group_6_after_a_power_failure(group):
    expected = group.unpack(6)
    # The last 30 grants and releases have not reached the disk.
    segment = group.directory / "a" / expected["segment"]
    written = segment.read_bytes()
    segment.write_bytes(written[: expected["kept"]].ljust(len(written), b"\0"))
    member = group.open()
    assert not member.is_valid(expected["held"])
    check_data_v6(group, member, expected)


@pytest.mark.slow
@needs_clock("2027-01-01", "2036-03-01")
def test_group_7(group):
    expected = group.unpack(7)
    # Without a majority, only a mark in the log shows that the last write is committed.
    alone = group.start("b")
    assert alone.ask("node.config.get('last', max_age=float('inf'))") == 1
    alone.program.kill()

    a, b, c = group.start_all()
    check_state([a, b, c], expected, ("keys", "members"))
    for at in PREFIXES:
        failed = group.command("job", "show", f"{at}-reports", "--item", "failed")
        assert covers(failed["attempts"], expected["failed"][at])
        b.ask(f"declare_set('{at}-reports'), declare_set('{at}-paused')")
        outcomes = c.ask(f"[order('{at}', key) for key in ('müller/1', 'fails', 'cut-off-1', 'cut-off-2')]")
        assert outcomes == ["done", "given_up", "ran", "ran"]
    b.until("not any('cut-off' in name for name in timetables())")
    remaining = {name: row for name, row in expected["timetables"].items() if "cut-off" not in name}
    assert_same(b.ask("timetables()"), remaining)

    b.ask("fill_set('early-reports'), fill_set('late-reports')")  # as a reconciliation does
    time.sleep(WATCH)
    # The cron item is due again in December 2027.
    runs = "sorted(run for run in runs if run[1] != 'müller/50%' or run[2] < 1.8e9)"
    due = CHRISTMAS.timestamp()
    wanted = [[f"{at}-reports", "cut-off", due] for at in PREFIXES]
    assert b.ask(runs) == wanted
    for at in PREFIXES:
        assert b.ask(f"sets['{at}-reports'].resume('paused')")
        assert b.ask(f"sets['{at}-paused'].resume()")
        assert b.ask(f"sets['{at}-reports'].trigger('failed', timeout=60).outcome") == "ran"
        wanted += [
            [f"{at}-reports", "paused", 6 * ERA],
            [f"{at}-paused", "overdue", due],
            [f"{at}-reports", "failed", due],
        ]
    b.until(f"len({runs}) >= {len(wanted)}")
    assert b.ask(runs) == sorted(wanted)


@needs_clock("2027-01-02 13:30", "2036-12-01")
def test_group_8(group):
    expected = group.unpack(8)
    member = group.open()
    keys = {key: row for key, row in member.ask("lasting_keys()").items() if "/once-rests/" not in key}
    assert_same(keys, expected["keys"])
    assert covers(group.command("job", "show", "mail", "--item", "failed")["attempts"], expected["attempts"])
    member.ask("declare_v8()")
    time.sleep(WATCH)
    assert member.ask("runs") == [], "the item was retried after its grace period"
    assert member.ask("sets['mail'].trigger('failed', timeout=60).outcome") == "ran"


def test_group_9(group):
    expected = group.unpack(9)
    stopped = run("status", *group.flags, "-o", "json")
    assert covers(json.loads(stopped.stdout)["start_errors"], expected["start_errors"])
    member = group.start("a", names="a")
    assert_same(member.ask("node.config['coord/failures/election/billing']"), expected["failure"])
    [lock] = group.command("lock", "ls")
    assert covers(lock["holders"], expected["holders"])


@needs_clock("2027-01-05", "2036-06-01")
def test_group_10(group):
    expected = group.unpack(10)
    [abandoned] = group.directory.glob("a/serving-*")
    member = group.open(name="a", serve=True, forked=False)  # a forked child counts no kills
    assert_same(member.ask(f"{{key: node.config[key] for key in {list(expected['keys'])}}}"), expected["keys"])
    problems = {problem["name"]: problem["text"] for problem in group.command("status")["problems"]}
    assert "still holds lock 'feed'" in problems["import"]
    assert covers(group.command("job", "show", "invoices")["attempts"], expected["attempts"])
    assert member.ask("job('invoices', 'größer', attempts=1)") == "ran", "the skipped run has used the only attempt"
    member.ask("yearly('work')")
    until(lambda: not abandoned.exists(), "the removal of the killed process's file")


@needs_clock("2027-01-06 05:55", "2036-12-01")
def test_group_11(group):
    expected = group.unpack(11)
    assert covers(group.command("election", "ls"), [expected["election"]])
    member = group.open(name="a")
    # Without the file `clock`, the key "brief" would last for most of another minute.
    assert_same(member.ask("dict(node.config.items())"), expected["keys"])
    assert member.next_token("new") > expected["election"]["token"]


@needs_clock("2027-01-01", "2035-12-01")
def test_group_13(group):
    expected = group.unpack(13)
    member = group.open(name="a")
    assert_same(member.ask("dict(node.config.items('coord/once'))"), expected["keys"])
    until(
        lambda: covers(group.command("job", "show", "report")["attempts"], expected["attempts"]),
        "the killed run is shown as interrupted, with its retry",
        interval=0.5,
    )
    assert member.ask("node.once('invoices', key='unused')(lambda: None).run(key='größer').outcome") == "done"
    member.ask("declare_set('mail'), sets['mail'].pause()")
    member.ask("sets['mail'].set('welcome', CHRISTMAS), sets['mail'].set('new', CHRISTMAS)")
    assert member.ask("list(sets['mail'].items())") == ["new"]


@pytest.mark.slow
def test_export_7(group):
    member = group.open()
    group.command("import", str(STORED / "export-v7.json"))
    found = member.ask("{key: repr(value) for key, value in node.config.items('flags/', linearizable=True)}")
    assert found == {f"flags/{name}": repr(value) for name, value in EXPORTED.items()}


@pytest.mark.slow
@needs_clock("2026-12-29", "2036-12-01")
def test_etcd_4(harness, group):
    dump = load("etcd-v4")
    expected = dump["expected"]
    etcd = harness.enter_context(Etcd())
    for lease, seconds in dump["leases"]:
        etcd.call("lease/grant", ID=lease, TTL=seconds)
    for key, value, lease in dump["keys"]:
        etcd.call("kv/put", key=b64encode(key.encode()).decode(), value=b64encode(value.encode()).decode(), lease=lease)
    client = group.connect(etcd.address)
    assert repr(client.ask("dict(node.config.items('late/'))")) == repr(expected["values"])
    assert client.ask("node.lock('late/held').acquire(blocking=False)") is None
    session = client.ask("node.config.entry('late/ephemeral').session")
    assert session
    assert client.ask("node.counter('late').add()") == 8
    check_jobs_v4(group, client, expected, ["late"])
    etcd.call("lease/revoke", ID=str(session))
    assert client.next_token("late/held") > expected["token"]


@pytest.mark.slow
@needs_clock("2026-12-29", "2036-03-01")
def test_postgres_5_after_a_restore(harness, group):
    expected = load("expected-postgres-v5")
    client = group.connect(restore(harness, "postgres-v5"))
    assert_same(client.ask("lasting_keys()"), expected["keys"])
    assert not any(map(client.is_valid, expected["sequencers"].values()))


@pytest.mark.slow
@needs_clock("2026-12-29", "2036-03-01")
def test_postgres_5_after_an_upgrade(harness, group):
    expected = load("expected-postgres-v5")
    client = group.connect(restore(harness, "postgres-v5", started="pg_postmaster_start_time()"))
    assert_same(client.ask("lasting_keys()"), expected["keys"])
    for at in PREFIXES:
        assert client.ask(f"node.config.get('{at}/ephemeral')") == 1
        assert client.ask(f"node.counter('{at}').add()") == 8
    check_data_v5(group, client, expected)


@pytest.mark.slow
@needs_clock("2026-12-31", "2036-12-01")
def test_postgres_6_after_a_restore(harness, group):
    expected = load("expected-postgres-v6")
    client = group.connect(restore(harness, "postgres-v6"), session_ttl=10)
    check_data_v6(group, client, expected)
    assert not any(map(client.is_valid, expected["sequencers"].values()))


@pytest.mark.slow
@needs_clock("2026-12-31", "2036-12-01")
def test_postgres_6_after_an_upgrade(harness, group):
    expected = load("expected-postgres-v6")
    client = group.connect(restore(harness, "postgres-v6", STARTED), session_ttl=10)
    # The holder's session lasts for another 20 s.
    assert all(map(client.is_valid, expected["sequencers"].values()))
    assert 0 < client.next_token("new") - expected["token"] < 1 << 20
    check_data_v6(group, client, expected)


@pytest.mark.slow
@needs_clock("2027-01-08 22:30", "2036-12-01")
@pytest.mark.parametrize("started", [None, STARTED], ids=["restore", "upgrade"])
def test_postgres_12(harness, group, started):
    expected = load("expected-postgres-v12")
    client = group.connect(restore(harness, "postgres-v12", started), session_ttl=10)
    assert client.next_token("busy") > expected["token"]
    # Those appends must not have taken the stored offer, which would put the key "abandoned".
    assert_same(client.ask("lasting_keys()"), expected["keys"])
