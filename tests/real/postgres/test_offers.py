"""Appends that wait for the group's lock share a commit. `coord._backends.postgres.schema` explains the offers."""

import lzma
import secrets
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from unittest.mock import Mock

import psycopg
import pytest

from coord._backends.postgres import schema, sql
from coord._backends.postgres.address import parse
from coord._backends.postgres.direct import Database
from coord._backends.postgres.link import Part, Read, RowId, Save
from real.campaigns.parent import call_all
from real.postgres.campaign_checks import check_writes
from real.postgres.doctor import findings
from real.postgres.worker_fixtures import deploy  # noqa: F401
from real.released.stored_groups import STORED
from support.standby import Standby
from support.waiting import LONG_WAIT, MAX_WAIT, until

# ruff: noqa: F811

WAITING = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'advisory' ORDER BY query_start"
#: Otherwise, a waiting append would give up after 2 s, which a test on a busy machine may need to arrange the others.
NO_LOCK_TIMEOUT = "ALTER FUNCTION coord.append RESET lock_timeout"
#: In the unit of an offer's position.
HOUR = 3600 * 10**6
#: The stored output of `coord schema --role app`, by revision.
SCHEMAS = {2: "schema-v11.sql.xz", 3: "schema-v12.sql.xz"}


@contextmanager
def group_locked(port, group):
    """Hold the group's lock, as a slow commit does."""
    with psycopg.connect(f"postgresql://app@127.0.0.1:{port}/one") as connection:
        connection.execute(sql._lock(sql.literal(group)))
        yield


class Log(ExitStack):
    """A group with one row, to which the test sends its own requests."""

    def __init__(self, server, url, group):
        super().__init__()
        self.server, self._url, self._group = server, url, group
        self._threads = self.enter_context(ThreadPoolExecutor(4))
        self.first = self.request(Read(RowId(), body=b"first", begins_epoch=True)).rows[0].id
        server.ask(NO_LOCK_TIMEOUT, "one")

    def request(self, request):
        with closing(Database(parse(self._url), self._group, may_install=True)) as database:
            return sql.response(request, database.run(sql.statements(database.literal, request, LONG_WAIT)))

    def locked(self):
        return group_locked(self.server.port, self._group)

    def queue(self, body, **fields):
        """Start an append, and return its future once it waits for the lock."""
        count = len(self.server.ask(WAITING))
        request = Read(self.first, body=body, may_offer=True)._replace(**fields)
        future = self._threads.submit(self.request, request)
        until(lambda: len(self.server.ask(WAITING)) > count, "the append waits")
        return future

    def abandon(self, body):
        """Leave an offer behind, as an append does that times out. The lock must be held."""
        future = self.queue(body)
        self.server.ask(f"SELECT pg_cancel_backend({self.server.ask(WAITING)[-1]})")
        assert future.exception(MAX_WAIT)

    def commits(self):
        """Return the bodies of the later rows, grouped by their transactions."""
        return self._ask(
            "array_agg(body ORDER BY position)", "log", "position > 1 GROUP BY xmin::text ORDER BY min(position)"
        )

    def offers(self):
        return self._ask("body", "snapshot", "position < 0 ORDER BY position DESC")

    def _ask(self, column, table, rest):
        return self.server.ask(
            f"SELECT {column} FROM coord.{table} WHERE group_name = '{self._group}' AND {rest}", "one"
        )


@pytest.fixture
def log(postgres, url, group):
    with Log(postgres, f"{url}?connect_timeout=60", group) as made:
        yield made


@pytest.mark.parametrize("is_pooled", [False, True], ids=["direct", "pooled"])
def test_waiting_appends_share_a_commit(postgres, group, is_pooled, request):
    port = (request.getfixturevalue("pgbouncer") if is_pooled else postgres).port
    with Log(postgres, f"postgresql://app@127.0.0.1:{port}/one?connect_timeout=60", group) as log:
        with log.locked():
            futures = [log.queue(body) for body in (b"a", b"b", b"c")]
            assert log.offers() == [b"a", b"b", b"c"]
            assert log.commits() == []
        assert [future.result().appended for future in futures] == [2, 3, 4]
        assert log.commits() == [[b"a", b"b", b"c"]]
        assert log.offers() == []


def test_a_row_that_follows_another_history_is_not_offered(log):
    with log.locked():
        accepted = log.queue(b"a")
        refused = log.queue(b"b", after=log.first._replace(wall=1))
    assert (accepted.result().appended, refused.result().appended) == (2, 0)
    assert log.commits() == [[b"a"]]


def test_an_abandoned_offer_is_not_taken_by_a_later_append(log):
    with log.locked():
        log.abandon(b"abandoned")
        later = log.queue(b"later")
    assert later.result().appended == 2
    assert log.commits() == [[b"later"]]


def test_an_offer_from_before_a_step_of_the_clock_is_discarded(postgres, log):
    """Otherwise, an append would take it when the clock reaches its time again."""
    with log.locked():
        log.abandon(b"abandoned")
    postgres.ask(f"UPDATE coord.snapshot SET position = position - {HOUR} WHERE body = 'abandoned'", "one")
    log.request(Read(log.first, body=b"later"))
    assert log.commits() == [[b"later"]]
    assert log.offers() == []


def test_appends_do_not_wait_for_a_lock_on_the_snapshots(url, log):
    """`pg_restore --clean --single-transaction` locks that table and then the log, so waiting would deadlock."""
    with psycopg.connect(url) as restore:
        restore.execute("LOCK coord.snapshot")
        with log.locked():
            futures = [log.queue(body) for body in (b"a", b"b")]
        assert [future.result(MAX_WAIT).appended for future in futures] == [2, 3]
    assert log.commits() == [[b"a"], [b"b"]]


def test_an_offer_does_not_delay_the_statement_timeout(url, group, log):
    message = sql.statements(sql.literal(group), Read(log.first, body=b"a", may_offer=True), 0.05)
    with log.locked(), psycopg.connect(url) as blocker, psycopg.connect(url, autocommit=True) as connection:
        blocker.execute("LOCK coord.log")
        with pytest.raises(psycopg.errors.QueryCanceled):
            connection.execute(message)


def test_a_snapshot_deletes_only_old_offers(postgres, log):
    with log.locked():
        log.abandon(b"old")
        log.abandon(b"recent")
    for body, shift in ("old", HOUR), ("recent", -HOUR):
        postgres.ask(f"UPDATE coord.snapshot SET position = position + {shift} WHERE body = '{body}'", "one")
    log.request(Read(log.first, save=Save(Part(log.first, 0, b"header"), 0, 0)))
    assert log.offers() == [b"recent"]


def test_a_new_epoch_discards_the_offers(postgres, log):
    with log.locked():
        log.abandon(b"before a step of the clock")
        postgres.ask(f"UPDATE coord.snapshot SET position = position - {HOUR} WHERE body LIKE 'before a%'", "one")
        log.abandon(b"just before the epoch")
        epoch = log.queue(b"epoch", begins_epoch=True, may_offer=False)
        log.abandon(b"abandoned")
    assert epoch.result().appended == 2
    assert log.commits() == [[b"epoch"]]
    assert log.offers() == []


def test_a_new_epoch_does_not_scan_the_old_offers_that_a_long_transaction_keeps(postgres, url, group, log):
    name = sql.literal(group)
    offers = f"SELECT {HOUR} - {schema._ARRIVAL} + n, 0, -1, {name}, '' FROM generate_series(1, 1000) n"
    postgres.ask(f"INSERT INTO coord.snapshot {offers}", "one")
    with psycopg.connect(url) as backup, psycopg.connect(url) as worker:
        backup.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        backup.execute("SELECT 1")
        postgres.ask(f"DELETE FROM coord.snapshot WHERE group_name = {name}", "one")
        assert worker.execute(sql.append(name, log.first, b"epoch", begins_epoch=True)).fetchone() == (2,)
        scans = "SELECT pg_stat_get_xact_numscans(i), pg_stat_get_xact_tuples_returned(i) FROM to_regclass(%s) i"
        assert worker.execute(scans, ["coord.snapshot_pkey"]).fetchone() == (1, 0)


def test_an_offer_that_a_new_epoch_would_leave_is_not_taken(postgres, log):
    """The first append has waited since before that offer. Every offer is too old here, so the test need not wait."""
    try:
        postgres.ask(schema._FUNCTIONS.replace(str(schema._OFFER_AGE), "0") + NO_LOCK_TIMEOUT, "one")
        with log.locked():
            futures = [log.queue(body) for body in (b"a", b"b")]
            assert log.offers() == [b"a", b"b"]
        assert [future.result().appended for future in futures] == [2, 3]
        assert log.commits() == [[b"a"], [b"b"]]
    finally:
        postgres.ask(schema._FUNCTIONS, "one")


def test_with_a_synchronous_standby_each_append_waits_for_its_own_commit(postgres, log):
    """The first append's wait is cancelled. The second must not mistake that commit for a replicated one."""
    with Standby(postgres) as standby:
        with log.locked():
            first, second = log.queue(b"a"), log.queue(b"b")
            assert log.offers() == []
            standby.delay_replication()
        until(standby.cancel_waits, "the first commit waits")
        assert "standby did not confirm" in str(first.exception(MAX_WAIT))
        until(standby.waiting, "the second commit waits")
        assert not second.done()
        standby.resume_replication()
        assert second.result().appended == 3
    assert log.commits() == [[b"a"], [b"b"]]


def test_an_offer_is_not_taken_once_a_standby_is_configured(postgres, log):
    with log.locked():
        log.abandon(b"offered")
    with Standby(postgres):
        with log.locked():
            later = log.queue(b"later")
            during_wait = "-(date_part('epoch', now()) * 1e6)::bigint"
            postgres.ask(f"UPDATE coord.snapshot SET position = {during_wait} WHERE body = 'offered'", "one")
        assert later.result().appended == 2
    assert log.commits() == [[b"later"]]


def write_together(deployment, workers):
    """Let the workers write, in this order, while the lock is busy. Return the keys."""
    [group] = deployment.ask("SELECT DISTINCT group_name FROM coord.log")
    writes = []
    with group_locked(deployment.server.port, group):
        for worker in workers:
            writes.append(worker.ask("write"))
            until(lambda: len(deployment.ask(WAITING)) >= len(writes), "the write waits")
    return {write.result(MAX_WAIT) for write in writes}


@pytest.mark.parametrize("is_older", [False, pytest.param(True, marks=pytest.mark.slow)], ids=["current", "previous"])
def test_shared_writes_survive_a_crash(deploy, is_older):
    """The offers are committed asynchronously, as is everything else by this server's default."""
    deployment = deploy(settings={"synchronous_commit": "off", "wal_writer_delay": "10s"}, session_ttl=MAX_WAIT)
    workers = [deployment.spawn(is_older=is_older), deployment.spawn(), deployment.spawn(pooled=True)]
    deployment.ask(NO_LOCK_TIMEOUT)
    keys = set()

    def has_shared():  # a worker makes offers only once other workers have written between its rows
        keys.update(write_together(deployment, workers))
        return deployment.shared_commits()

    until(has_shared, "a commit is shared")
    deployment.server.stop()
    deployment.server.start()
    final, *others = call_all(workers, "entries")
    assert others == [final, final]
    assert set(final) == keys
    assert check_writes(deployment, final) == (len(keys), 0)


def stored_schema(revision):
    return lzma.decompress((STORED / SCHEMAS[revision]).read_bytes()).decode()


def with_revision(postgres, revision):
    """Create a database whose schema the role may not upgrade. Return its name and URL."""
    name = f"d{secrets.token_hex(4)}"
    postgres.ask(f"CREATE DATABASE {name}")
    postgres.ask("ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC", name)
    postgres.ask(stored_schema(revision), name)
    return name, f"postgresql://app@127.0.0.1:{postgres.port}/{name}"


def test_offers_are_sent_from_revision_3_on(postgres, connect, monkeypatch):
    """Revision 2 would lock both tables for nothing, and could deadlock with a restore."""
    name, url = with_revision(postgres, 2)
    monkeypatch.setattr(sql, "offer", spy := Mock(wraps=sql.offer))
    for is_upgraded in False, True:
        for client in [connect(url), connect(url)] * 3:
            client.config.put("k", 1, timeout=MAX_WAIT)
        assert spy.called == is_upgraded
        postgres.ask(stored_schema(3), name)


@pytest.mark.parametrize("older", [pytest.param(2, marks=pytest.mark.slow), 3])
def test_a_role_that_may_not_upgrade_a_safe_revision_works_without_a_warning(postgres, group, connect, caplog, older):
    name, url = with_revision(postgres, older)
    here = connect(url)
    for revision, found in (older, "slower"), (schema.REVISION, "up to date"):
        assert postgres.ask(schema.FIND_REVISION, name) == [revision]
        assert here.config.put("k", revision, timeout=MAX_WAIT)
        finding = findings("--endpoints", url, "--group", group)[1]["schema"]
        assert finding["mark"] == "ok"
        assert found in finding["found"]
        with closing(Database(parse(url), group)) as database, psycopg.connect(url) as blocker:
            blocker.execute(sql._lock(database.literal))
            database.run(sql.offer(database.literal, database.load()[0].last, b"row"))
        offers = postgres.ask("SELECT count(*) FROM coord.snapshot WHERE body = 'row'", name)
        assert offers == [int(revision > 2)]
        postgres.ask("DELETE FROM coord.snapshot WHERE body = 'row'", name)
        postgres.ask(schema.install(), name)  # without a new grant
    assert "older release" not in caplog.text
