"""Creating and upgrading the schema: beside logical replication, from revision 1, and in a copied database."""

import lzma
import secrets
import subprocess
from contextlib import closing

import psycopg
import pytest

import coord
from coord._backends.postgres import schema, sql
from coord._backends.postgres.address import parse
from coord._backends.postgres.direct import Database
from real.postgres.doctor import findings
from real.released.stored_groups import STORED, restore
from support.command_line import output
from support.databases import Postgres, program
from support.pages import inline
from support.waiting import MAX_WAIT, until

#: The output of `coord schema --role app` in 0.4.0.
REVISION_1 = lzma.decompress((STORED / "schema-v5.sql.xz").read_bytes()).decode()


@pytest.fixture(scope="module")
def postgres(postgres_template):
    with Postgres(template=postgres_template, wal_level="logical") as server:
        # After a crash recovery, a new group would delay its first lock.
        subprocess.run([program("pg_ctl"), "stop", "-D", "data"], check=True, timeout=MAX_WAIT, **server._as)
        server.start()
        yield server


@pytest.fixture
def name(postgres):
    made = f"d{secrets.token_hex(4)}"
    postgres.ask(f"CREATE DATABASE {made} OWNER app")
    return made


@pytest.fixture
def url(postgres, name):
    return f"postgresql://app@127.0.0.1:{postgres.port}/{name}"


def test_revision_1_is_upgraded_during_a_backup(postgres, name, url, connect):
    postgres.ask(f"SET ROLE app; {REVISION_1}", name)
    assert findings("--endpoints", url)[1]["schema"]["mark"] == "warning"
    assert postgres.ask(schema.FIND_REVISION, name) == [1]
    with psycopg.connect(url) as backup:
        backup.execute("LOCK coord.log, coord.snapshot IN ACCESS SHARE MODE")
        here = connect()
    assert here.config.put("k", 1, timeout=MAX_WAIT)
    assert postgres.ask(schema.FIND_REVISION, name) == [schema.REVISION]


def test_the_first_worker_raises_the_version_of_a_stored_group_and_warns(harness, caplog):
    url = restore(harness, "postgres-idle-v5", started="pg_postmaster_start_time()")
    with coord.connect(url, group="released", timeout=MAX_WAIT) as here:
        assert here.config.get("k", timeout=MAX_WAIT) == "v"
        here.config.put("k", "w", timeout=MAX_WAIT)
        until(lambda: "now uses protocol version" in caplog.text, "the warning that older releases are locked out")


def test_a_role_that_may_not_upgrade_continues_and_gets_the_command(postgres, name, url, connect, caplog):
    postgres.ask("ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC", name)
    postgres.ask(REVISION_1, name)
    postgres.ask("CREATE PUBLICATION later FOR ALL TABLES", name)
    here = connect()
    assert here.config.put("k", 1, timeout=MAX_WAIT)
    until(lambda: "`coord schema | psql" in caplog.text, "the warning")
    postgres.ask(output("schema"), name)
    assert here.config.put("k", 2, timeout=MAX_WAIT)
    assert findings("--endpoints", url)[1]["schema"]["mark"] == "ok"


@pytest.mark.parametrize("body", ["SELECT 1 /* revision 99 */", "SELECT 99"])
def test_a_newer_schema_is_not_downgraded(postgres, name, body):
    postgres.ask(f"CREATE SCHEMA coord; CREATE FUNCTION coord.version() RETURNS int LANGUAGE sql AS '{body}'", name)
    postgres.ask(schema.install(), name)
    assert postgres.ask("SELECT prosrc FROM pg_proc WHERE pronamespace = 'coord'::regnamespace", name) == [body]


def test_a_template_copy_needs_a_new_epoch_but_a_rename_or_vacuum_does_not(postgres, name, url, group, connect):
    def accepts_rows(address):
        with closing(Database(parse(address), group)) as database:
            state, is_intact = database.load()
            [[position]] = database.run(f"BEGIN;{sql.append(database.literal, state.last, b'row', False)};ROLLBACK")
        assert is_intact == (position != b"0")
        return is_intact

    connect().stop()
    postgres.ask("VACUUM FULL coord.log", name)
    until(lambda: not postgres.ask(f"SELECT 1 FROM pg_stat_activity WHERE datname = '{name}'"), "no connections")
    postgres.ask(f"CREATE DATABASE {name}_copy TEMPLATE {name}")
    postgres.ask(f"ALTER DATABASE {name} RENAME TO {name}_original; ALTER DATABASE {name}_copy RENAME TO {name}")
    assert accepts_rows(f"{url}_original")
    assert not accepts_rows(url)


def test_a_publication_of_all_tables_is_refused_until_the_subscribers_are_ready(postgres, name, url, connect):
    postgres.ask("CREATE TABLE orders (id int PRIMARY KEY); CREATE PUBLICATION everything FOR ALL TABLES", name)
    with pytest.raises(coord.ConfigurationError, match=r"publication everything .*--subscribers-ready --role app"):
        connect()
    with pytest.raises(psycopg.Error, match="publication everything"):
        postgres.ask(output("schema"), name)
    assert "--subscribers-ready" in findings("--endpoints", url)[1]["database"]["found"]
    assert postgres.ask("SELECT to_regnamespace('coord')", name) == [None]

    postgres.ask("CREATE TABLE orders (id int PRIMARY KEY)", "two")
    postgres.ask("SELECT pg_create_logical_replication_slot('reports', 'pgoutput')", name)
    postgres.ask(
        f"CREATE SUBSCRIPTION reports CONNECTION '{url.replace('app@', 'root@')}' PUBLICATION everything "
        "WITH (create_slot = false, copy_data = false)",
        "two",
    )
    postgres.ask(output("schema"), "two")
    postgres.ask(output(*inline("postgresql", "coord schema --subscribers").replace("ROLE", "app").split()[1:]), name)
    assert connect().config.put("k", 1, timeout=MAX_WAIT)
    postgres.ask("INSERT INTO orders VALUES (1)", name)
    until(lambda: postgres.ask("SELECT id FROM orders", "two"), "the order is replicated")
    assert findings("--endpoints", url)[1]["publication"]["mark"] == "warning"


def test_a_publication_of_other_tables_is_accepted_and_a_backup_role_can_dump(postgres, name, url, connect):
    postgres.ask("CREATE TABLE orders (); CREATE PUBLICATION shop FOR TABLE orders; CREATE USER backup", name)
    connect()
    postgres.ask(inline("postgresql", "GRANT"), name)
    command = [program("pg_dump"), "--schema=coord", url.replace("app@", "backup@")]
    assert b"COPY coord.log" in subprocess.check_output(command, timeout=MAX_WAIT)
