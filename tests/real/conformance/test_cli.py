"""The `coord` command and the library share keys, locks, elections, jobs, registers, sessions and transactions.

The command reaches the member of each kind of entry point through its data directory; on `connect` it uses
`--endpoints`, with keys. Options, output and signals are covered by tests/real/cli.
"""

import json
import sqlite3
from contextlib import closing

import pytest

import coord
from coord._consensus.machine.sessions import ending_key
from coord._extensions.jobs.once import records
from coord._extensions.jobs.records import record_path
from coord._extensions.transactions.participants.adapt import adapt
from coord.testing.participants import HookedParticipant
from real.conformance.holds import catch_up, election_lock, enqueue, in_thread
from support.command_line import run
from support.waiting import MAX_WAIT, until

pytestmark = [pytest.mark.only_on("node", "open", "worker", "helper", "connect"), pytest.mark.not_on("aio")]


#: Writes its environment to the file "$0", and runs until that file is deleted.
_PROGRAM = 'env | grep ^COORD_ > "$0.new"; mv "$0.new" "$0"; while [ -e "$0" ]; do sleep 0.01; done'


class Command:
    """Runs `coord` in this process, against one group."""

    def __init__(self, target, directory):
        self._target, self._file = target, directory / "environment"

    def __call__(self, *arguments, program=(), code=0, stdin=""):
        """Return the standard output, or the standard error if `code` is not 0."""
        done = run(*map(str, (*arguments, *self._target, *(("--", *program) if program else ()))), stdin=stdin)
        assert done.returncode == code, done.stderr
        return done.stderr if code else done.stdout

    def json(self, *arguments, **options):
        return json.loads(self(*arguments, "-o", "json", **options))

    def supervise(self, *arguments, meanwhile):
        """Run a program under the command, and return what `meanwhile(environment)` returns while it runs."""

        def visit():
            until(self._file.exists, "the program to start")
            try:
                return meanwhile(dict(line.split("=", 1) for line in self._file.read_text().splitlines()))
            finally:
                self._file.unlink()

        visitor = in_thread(visit)  # the command handles signals, so it needs the main thread
        self(*arguments, program=("sh", "-c", _PROGRAM, self._file))
        return visitor.result(MAX_WAIT)


@pytest.fixture
def cli(entry, deployment, here, tmp_path):
    if entry.name != "connect":
        return Command(("-d", deployment.data_dir), tmp_path)
    keys = ("--key", deployment.directory / "client.key", "--allowed", deployment.directory / "allowed")
    return Command(("--endpoints", deployment.peers["c"], *keys), tmp_path)


@pytest.fixture
def name(prefix):
    return f"{prefix}nightly"


@pytest.mark.smoke
def test_keys_and_values(here, cli):
    value = {"text": "ü\n", "bytes": b"\0\xff", "numbers": [-(2**63), 1.5], "none": None, "$bytes": True}
    here.config.put("db/library", value, ephemeral=True)
    entry, shown = here.config.entry("db/library"), cli.json("get", "db/library")
    assert [shown[field] for field in ("revision", "created", "version")] == [entry.revision, entry.created, 1]
    revision = int(cli("put", "db/command", "-", "--json", "--ttl", 1000, stdin=cli("get", "db/library", "--json")))
    copy = here.config.entry("db/command", linearizable=True)
    assert (copy.value, copy.revision) == (value, revision)
    until(lambda: here.config.entry("db/command").expires, "the key's ttl")
    assert cli.json("ls", "db/") == here.config.keys("db/") == ["db/command", "db/library"]
    cli("put", "db/command", "text", "--if-revision", entry.revision, code=1)
    cli("delete", "db/library", "--if-revision", revision, code=1)
    cli("delete", "db/library", "--if-revision", entry.revision)
    assert here.config.keys("db/", linearizable=True) == ["db/command"]


def test_watches(here, cli):
    with here.config.watch("db/", conflate=False, timeout=MAX_WAIT) as watch:
        first = int(cli("put", "db/k", "text"))
        cli("delete", "db/k")
        catch_up(here).config.put("db/k", 2)
        events = [next(watch) for _ in range(3)]
    expected = [{"kind": one.kind, "key": one.key, "value": one.value, "revision": one.revision} for one in events]
    assert [event["value"] for event in expected] == ["text", None, 2]

    def watched():
        lines = cli("watch", "db/", "--from-revision", first, "--timeout", 0.05, "-o", "json").splitlines()
        return [json.loads(line) for line in lines]

    until(lambda: watched()[-1:] == expected[-1:], "the command to show the last event")


def test_members_and_leader_match_the_library(here, cli):
    assert [row["name"] for row in cli.json("members")] == [member.name for member in here.cluster.members()]
    assert cli.json("leader")["leader"] == here.cluster.leader()


@pytest.mark.posix
def test_the_command_sees_a_lock_that_the_library_holds(here, cli, name):
    with here.lock(name, shared=True) as hold:
        assert here.name in cli("lock", "run", "--no-wait", name, program=["true"], code=5)
        assert "permits" in cli("lock", "run", "--permits", 2, name, program=["true"], code=2)
        waiter = enqueue(here.lock(name))
        (lock,) = cli.json("lock", "ls", name)
        assert (lock["name"], lock["mode"], lock["permits"], lock["waiting"]) == (name, "shared", 1, 1)
        holders = [(one["owner"], int(one["session"], 16), one["token"]) for one in lock["holders"]]
        assert holders == [(here.name, here.session.id, hold.token)]
    waiter.result(MAX_WAIT).release()
    assert cli.json("lock", "ls", name) == []


@pytest.mark.posix
def test_the_library_sees_a_lock_that_the_command_holds(here, cli, name):
    def meanwhile(environment):
        assert here.check_sequencer(environment["COORD_SEQUENCER"])
        (holder,) = here.lock(name).describe().holders
        assert (holder.token, environment["COORD_LOCK_NAME"]) == (int(environment["COORD_LOCK_TOKEN"]), name)
        return enqueue(here.lock(name)), holder.token

    waiter, token = cli.supervise("lock", "run", name, meanwhile=meanwhile)
    with waiter.result(MAX_WAIT) as hold:
        assert hold.token > token


@pytest.mark.posix
def test_elections(here, cli, name):
    election = here.election(name)

    def step_down():
        until(lambda: election_lock(here, name).queue, "the command to campaign")
        election.resign()

    def meanwhile(environment):
        assert here.check_sequencer(environment["COORD_SEQUENCER"])
        leader = election.leader()
        assert (leader.token, leader.value) == (int(environment["COORD_TOKEN"]), "host-1")
        election.volunteer()
        until(lambda: election_lock(here, name).queue, "the library to campaign")
        return election.is_leader

    election.volunteer()
    until(lambda: election.is_leader)
    assert [lock["holders"][0]["owner"] for lock in cli.json("lock", "ls", f"election:{name}")] == [here.name]
    resigned = in_thread(step_down)
    assert not cli.supervise("run-if-leader", "--once", "--election", name, "--value", "host-1", meanwhile=meanwhile)
    resigned.result(MAX_WAIT)
    until(lambda: election.is_leader)
    election.close()


@pytest.mark.posix
def test_jobs_exclude_each_other_and_share_their_records(here, cli, name):
    job = here.once(name, key="2026-12")(lambda: cli("once", "run", name, "2026-12", program=["false"]))
    assert job.run().outcome == "ran", "the command skips a job that the library runs"
    cli("once", "run", name, "2026-12", program=["false"])
    during = cli.supervise("once", "run", "--backfill", name, "2026-11", meanwhile=lambda _: job.run(key="2026-11"))
    assert (during.outcome, job.run(key="2026-11").outcome) == ("busy", "done")
    listed = [{field: getattr(one, field) for field in one.__slots__} for one in records(catch_up(here).config)]
    assert [{field: row[field] for field in listed[0]} for row in cli.json("once", "ls", name)] == listed
    assert [(one["key"], one["state"], one["tries"]) for one in listed] == [
        ("2026-11", "done", 1),
        ("2026-12", "done", 1),
    ]
    assert here.config.entry(record_path(name, "2026-12")).expires is None, "the newest period would run again"


@pytest.mark.posix
def test_jobs_share_attempts_and_retry_delays(here, cli, name):
    job = here.once(name, key="monday", attempts=2, retry=1000)(lambda: 1 / 0)
    cli("once", "run", "--retry", 0, name, "monday", program=["false"], code=1)
    with pytest.raises(ZeroDivisionError):
        job()
    cli("once", "run", name, "monday", program=["false"])
    assert [(one["state"], one["tries"]) for one in cli.json("once", "ls", name)] == [("failed", 2)]
    here.config.delete_prefix("coord/once-rests/")
    cli("once", "run", "--attempts", 2, name, "monday", program=["false"])
    assert job.run().outcome == "given_up"


def test_registers_and_decisions(here, cli, name):
    register = here.register(name)
    register.set({"mode": b"careful"})
    version = register.entry().version
    assert cli.json("register", "get", name)["version"] == version
    cli("register", "set", name, "-", "--json", "--if-version", version, stdin=cli("register", "get", name, "--json"))
    cli("register", "set", name, "late", "--if-version", version, code=1)
    assert register.get() == {"mode": b"careful"} and register.entry().version > version
    assert cli.json("register", "ls", name) == here.registers(name) == [name]
    here.decide(f"{name}/order", 1)
    assert cli.json("register", "ls", name, "--decisions") == here.registers(name, decisions=True) == [f"{name}/order"]
    cli("register", "forget", f"{name}/order")
    assert here.registers(name, decisions=True) == []
    register.delete()
    assert "does not exist" in cli("register", "get", name, code=1)


def test_sessions(here, cli, connect, name):
    with here.lock(name), here.party("workers"):
        (row,) = [row for row in cli.json("session", "ls") if int(row["session"], 16) == here.session.id]
        assert (row["owner"], row["ttl"]) == (here.name, here.options.session_ttl)
        assert (row["locks"], row["waiting"], row["keys"]) == ([name], 0, 1)
    for command in (("session", "end", "hung"), ("lock", "release", name)):
        with connect("hung") as hung, hung.lock(name):
            catch_up(here)
            assert [int(row["session"], 16) for row in cli.json(*command)] == [hung.session.id]
            assert here.config.get(ending_key(hung.session.id), linearizable=True)


def test_a_transaction_in_doubt(here, cli, name, tmp_path):
    def lose_the_response(step):
        if step == "after tpc_commit":
            raise ConnectionError

    with closing(sqlite3.connect(tmp_path / "database")) as connection, here.lock(name) as hold:
        transaction = here.transaction()
        transaction.enlist(HookedParticipant(adapt(connection), lose_the_response), name="orders")
        transaction.put("k", "decided")
        transaction.require(hold)
        with pytest.raises(coord.TransactionInDoubt):
            transaction.commit()
    (status,), (row,) = here.transactions.in_doubt(), cli.json("txn", "ls")
    assert (row["id"], row["state"], row["owner"]) == (status.id, "intent", status.owner)
    shown = cli.json("txn", "show", status.id)
    assert (shown["keys"], shown["locks"], shown["marker"]) == (["k"], [name], status.marker)
    cli("txn", "resolve", status.id, "--outcome", "committed")
    assert here.config.get("k", linearizable=True) == "decided"
    assert here.transactions.in_doubt() == cli.json("txn", "ls") == []
