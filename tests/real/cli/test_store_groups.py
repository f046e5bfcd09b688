"""In PostgreSQL and etcd, a read-only command changes nothing, and a command that creates a group reports it."""

from contextlib import ExitStack, closing

import pytest

import coord
from coord._coordinator.coordinator import backend_of
from real.cli.deployments import STORES, Group, Servers
from real.released.stored_groups import restore
from support.command_line import run
from support.waiting import MAX_WAIT, until

READS = ["ls", "job ls", "once ls", "lock ls", "session ls", "shards ls"]
#: These fail if the key, the job or the group does not exist.
LOOKUPS = ["get k", "get k --linearizable", "job show j", "status"]


@pytest.fixture(scope="module")
def servers():
    with Servers() as servers:
        yield servers


@pytest.fixture(params=STORES)
def group(request, servers):
    with ExitStack() as stack:
        yield Group(request.param, servers, stack)


def stored_state(url, name):
    from coord._backends.postgres.address import parse
    from coord._backends.postgres.direct import Database

    with closing(Database(parse(url), name)) as database:
        return database.load()[0]


def test_a_mistyped_group_is_reported_and_only_a_write_creates_it(group):
    typo = group.name + "x"
    for line in READS + LOOKUPS:
        done = group.run(f"{line} --group {typo}")
        assert f"There is no group {typo!r}" in done.stderr and repr(group.name) in done.stderr, line
        assert done.returncode == 0 or line in LOOKUPS
    for line in ("job pause j", "lock release l", "session end web"):
        done = group.run(f"{line} --group {typo}")
        assert done.returncode == 1 and "There is no group" in done.stderr, line
    group.run(f"doctor --group {typo}")
    assert typo not in backend_of(group.here).groups()
    first, second = (group.run(f"put k v --group {typo}") for _ in range(2))
    assert f"Created the group {typo!r}" in first.stderr and repr(group.name) in first.stderr
    assert (first.returncode, second.returncode, second.stderr) == (0, 0, "")


def test_the_default_group_is_called_empty_only_without_any_key(group):
    def complaint():
        return run("job", "ls", "--endpoints", group.address).stderr

    with coord.connect(group.address, registry=None, timeout=MAX_WAIT) as here:
        assert "--group NAME" in complaint()
        here.once("report", key="monday")(lambda: None)()
        assert complaint() == ""


def test_reads_write_nothing(group):
    def position():
        if group.deployment == "etcd":
            return group.here.status().commit_index
        return stored_state(group.address, group.name).last.position

    group.here.config["k"] = "v"
    group.here.once("j", key="1")(lambda: None)()
    if group.deployment == "postgresql":
        group.here.stop()  # its renewals are rows too
    before = position()
    for line in READS + LOOKUPS:
        done = group.run(line)
        assert (done.returncode, done.stderr, position()) == (0, "", before), line


def test_a_key_expires_for_reads_while_no_process_is_running(group):
    group.here.config.put("k", "v", ttl=2)
    group.here.stop()
    until(lambda: "does not exist" in group.run("get k").stderr, "the key expires", interval=0.2)


def test_a_watch_waits_for_its_group(group):
    later = group.name + "-later"
    watch = group.start(f"watch --changes-only --group {later}")
    until(lambda: "Waiting until" in watch.errors, "the watch waits")
    assert later not in backend_of(group.here).groups()
    with coord.connect(group.address, group=later, timeout=MAX_WAIT) as here:
        here.config["first"] = 1
    watch.wait_for("first = 1")


def test_reads_of_a_database_without_a_schema_succeed():
    with Servers() as servers:
        assert run("ls", "--endpoints", servers.postgresql).returncode == 0


def test_reads_do_not_raise_the_protocol_version(harness):
    url = restore(harness, "postgres-idle-v5", started="pg_postmaster_start_time()")
    flags = "--endpoints", url, "--group", "released"
    for line in [*READS, "watch --timeout 2"]:
        run(*line.split(), *flags)
    assert stored_state(url, "released").machine.protocol == 5
    assert run("put", "k", "w", *flags).returncode == 0
    assert stored_state(url, "released").machine.protocol == 6
