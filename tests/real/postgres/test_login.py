"""Logging in to real servers: refusals, retries, the first installation, privileges, TLS, sockets and poolers."""

import asyncio
import logging
import secrets
import shlex
import shutil
import socket
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from unittest import mock
from urllib.parse import quote

import psycopg
import pytest

import coord
import coord.aio
from coord._backends.postgres import login, schema
from coord._backends.postgres.address import parse
from coord._backends.postgres.connection import Connection
from coord._backends.postgres.link import is_wrong_password
from coord._features.calls import outage_monitor
from coord._lifecycle import start_threads
from coord._logs import logs
from support import databases
from support.certificates import certificate
from support.pages import inline
from support.pgbouncer import PGBOUNCER, PGBOUNCER_MISSING, PgBouncer
from support.ports import free_port
from support.standby import Standby
from support.waiting import MAX_WAIT, until

PASSWORD = "hunter2 p@ss/'\\%,ü"


@pytest.fixture(scope="module")
def postgres(postgres_template):
    """A server with TLS, on which all roles except "root" and "app" log in with SCRAM."""
    with databases.Postgres(template=postgres_template) as server:
        home = server._directory
        server.cert, key = certificate(home / "tls")
        shutil.chown(key, home.owner())
        (home / "data/pg_hba.conf").write_text(
            "host all,replication root,app 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 scram-sha-256\n"
        )
        for name, value in {"ssl_cert_file": server.cert, "ssl_key_file": key, "ssl": "on"}.items():
            server.ask(f"ALTER SYSTEM SET {name} = '{value}'")
        server.ask("SELECT pg_reload_conf()")
        until(lambda: server.ask("SHOW ssl") == ["on"], "the server has read its configuration")
        yield server


class Account:
    """A new role with a password, which owns a new database."""

    def __init__(self, server):
        self.server, self.name = server, f"u{secrets.token_hex(4)}"
        escaped = PASSWORD.replace("'", "''")
        server.ask(f"SET password_encryption = 'scram-sha-256'; CREATE USER {self.name} PASSWORD '{escaped}'")
        server.ask(f"CREATE DATABASE {self.name} OWNER {self.name}")
        self.url = f"postgres://{self.name}:{quote(PASSWORD, safe='')}@127.0.0.1:{server.port}/{self.name}"

    def admin(self, sql):
        return self.server.ask(sql, self.name)

    def connections(self, column="pid"):
        return self.admin(
            f"SELECT {column} FROM pg_stat_activity JOIN pg_stat_ssl USING (pid) WHERE usename = '{self.name}'"
        )


@pytest.fixture
def account(postgres, caplog):
    caplog.set_level(logging.DEBUG)
    made = Account(postgres)
    yield made
    postgres.ask(f"DROP DATABASE {made.name} (FORCE)")
    assert not any("hunter2" in record.getMessage() for record in caplog.get_records("call"))


def assert_refused(url, message, kind=coord.ConfigurationError):
    """Check both entry points. A failure that was retried would end with Unavailable instead."""
    with pytest.raises(kind, match=message) as eager:
        coord.connect(url, timeout=MAX_WAIT)
    here = coord.from_env(endpoints=url, registry=None)
    with pytest.raises(kind, match=message) as lazy:
        here.config.put("k", 1, timeout=MAX_WAIT)
    here.stop()
    for caught in eager, lazy:
        assert "hunter2" not in "".join(traceback.format_exception(caught.value))
        assert caught.value.__context__ is None


def test_wrong_logins(account):
    url, name = account.url, account.name
    assert_refused(url.replace("hunter2", "hunter22"), "password authentication failed.*Check the user")
    assert_refused(f"postgres://{name}@{url.partition('@')[2]}", "no password supplied")
    assert_refused(f"{url}x", f'database "{name}x" does not exist')
    assert_refused(f"{url}?channel_binding=yes", "invalid channel_binding value")
    assert_refused(f"{url}?connect_timeout=soon", "number of seconds")
    assert_refused(f"{url}?options=-c%20nothing%3D1", "unrecognized configuration parameter")
    account.admin(f"REVOKE CONNECT ON DATABASE {name} FROM PUBLIC, {name}")
    assert_refused(url, "permission denied for database")


def test_a_role_without_create_works_once_an_administrator_has_installed_the_schema(account, connect):
    account.admin(f"ALTER DATABASE {account.name} OWNER TO root")
    remedy = f"coord schema --role {account.name}"
    assert_refused(account.url, remedy)
    account.admin(schema.install())
    assert_refused(account.url, remedy)
    account.admin(schema.install(account.name))
    assert connect(account.url).config.put("k", 1)
    account.admin(f"REVOKE DELETE ON coord.log FROM {account.name}")
    assert_refused(account.url, f"DELETE.*{remedy}")


def test_a_newer_or_unrelated_schema(account):
    account.admin(f"CREATE SCHEMA coord AUTHORIZATION {account.name}; CREATE TABLE coord.log ()")
    assert_refused(account.url, "nothing else uses a schema of that name")
    account.admin(f"CREATE FUNCTION coord.version() RETURNS int LANGUAGE sql AS 'SELECT {schema.VERSION + 1}'")
    assert_refused(account.url, f"has version {schema.VERSION + 1}", coord.IdentityError)


def test_a_standby_is_refused_alone_and_skipped_in_a_list(postgres_template, connect):
    with databases.Postgres(template=postgres_template) as primary, Standby(primary, synchronous=False) as standby:
        alone = f"postgresql://app@127.0.0.1:{standby.port}/one"
        assert_refused(alone, "is a standby")
        assert_refused(f"{alone}?target_session_attrs=read-write", "is a standby")
        assert_refused(f"{alone}?sslmode=require", "does not support SSL")
        others = f"postgresql://app@127.0.0.1:{free_port()},127.0.0.1:{standby.port}"
        assert connect(f"{others},127.0.0.1:{primary.port}/one").home == f"127.0.0.1:{primary.port}"
        with pytest.raises(coord.Unavailable, match=r"refused.*read-only"):  # as during a failover
            login.log_in(parse(f"{others}/one"), may_install=True)


def test_only_an_unlimited_call_retries_a_read_only_server(account, caplog, monkeypatch):
    monkeypatch.setattr(start_threads, "_RETRY_MIN", 0.01)
    monkeypatch.setattr(start_threads, "_READ_ONLY_SECONDS", 0.1)
    account.admin(f"ALTER ROLE {account.name} SET default_transaction_read_only = on")
    here = coord.from_env(endpoints=account.url, registry=None)
    election = here.election("boss")
    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        stack.callback(here.stop)
        with pytest.raises(coord.ConfigurationError, match="is read-only"):
            pool.submit(here.wait).result(MAX_WAIT)
        monkeypatch.setattr(start_threads, "_READ_ONLY_SECONDS", 10 * MAX_WAIT)
        assert_refused(account.url, "is read-only")
        until(lambda: "is read-only" in caplog.text and "Retrying" in caplog.text, "the warning")
        here._caller.lifecycle.attempt_start = attempt = mock.Mock(wraps=here._caller.lifecycle.attempt_start)
        leading = threading.Event()
        running = pool.submit(election.run, lambda leadership: leading.set() or leadership.stopping.wait())
        until(lambda: attempt.call_count > 1 or running.done(), "a retry")
        account.admin(f"ALTER ROLE {account.name} RESET default_transaction_read_only")
        until(lambda: leading.is_set() or running.done(), "the start")
        assert leading.is_set()


def test_a_watch_with_retry_outlasts_a_read_only_server(account, monkeypatch):
    monkeypatch.setattr(start_threads, "_RETRY_MIN", 0.01)
    monkeypatch.setattr(start_threads, "_READ_ONLY_SECONDS", 10 * MAX_WAIT)
    with coord.connect(account.url, timeout=MAX_WAIT) as writer:
        writer.config["flag"] = 1
    account.admin(f"ALTER ROLE {account.name} SET default_transaction_read_only = on")
    here = coord.from_env(endpoints=account.url, registry=None)
    events = []
    with ExitStack() as stack:
        stack.callback(here.stop)
        here.config.watch("flag", initial=True, callback=events.append, retry=True)
        account.admin(f"ALTER ROLE {account.name} RESET default_transaction_read_only")
        until(lambda: events, "the initial value")
    assert events[0].value == 1


@pytest.mark.skipif(PGBOUNCER is None, reason=PGBOUNCER_MISSING)
def test_a_full_pooler_that_requires_tls_is_not_blamed_on_tls(postgres):
    key = postgres.ask("SHOW ssl_key_file")[0]
    tls = {"client_tls_sslmode": "allow", "client_tls_key_file": key, "client_tls_cert_file": postgres.cert}
    with PgBouncer(postgres.port, pool_size=1, max_client_conn=4, **tls) as pooler, ExitStack() as others:
        pooler.ask("SET client_tls_sslmode = 'require'")  # the fixture itself connects without TLS
        url = f"postgresql://app@127.0.0.1:{pooler.port}/one"
        assert_refused(f"{url}?sslmode=disable", "SSL required.*Check sslmode")

        def connect_another():
            with suppress(psycopg.OperationalError):  # the pooler may still count a closed connection
                return others.enter_context(psycopg.connect(url))

        for _ in range(4):
            until(connect_another, "a free connection")
        with pytest.raises(coord.Unavailable, match=r"\(max_client_conn\)\. Close other connections to the pooler"):
            login.log_in(parse(url), may_install=True)


@pytest.mark.parametrize(
    ("responses", "kind"),
    [
        (
            ["FATAL:  too many connections", 'FATAL:  no pg_hba.conf entry for host "a", no encryption'],
            coord.Unavailable,
        ),
        (['FATAL:  no pg_hba.conf entry for host "a", SSL off', "FATAL:  too many connections"], coord.Unavailable),
        (["FATAL:  password authentication failed", "FATAL:  SSL required"], coord.ConfigurationError),
        (["SSL error: tlsv1 alert protocol version", "FATAL:  SSL required"], coord.ConfigurationError),
        (["FATAL:  no pg_hba.conf entry, SSL encryption", "FATAL:  SSL required"], coord.ConfigurationError),
    ],
)
def test_the_response_on_the_accepted_transport_decides_about_a_retry(monkeypatch, responses, kind):
    text = "".join(f"connection to server failed: {response}\n" for response in responses)
    monkeypatch.setattr(login, "Dialed", mock.Mock(side_effect=psycopg.OperationalError(text)))
    with pytest.raises(kind):
        login.log_in(parse("postgresql://127.0.0.1/one"), may_install=True)


def test_a_silent_server_is_skipped(postgres, connect):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        servers = f"127.0.0.1:{silent.getsockname()[1]},localhost:{postgres.port}"
        assert connect(f"postgresql://app@{servers}/one?connect_timeout=1").home == f"localhost:{postgres.port}"


def test_a_query_of_the_login_has_a_deadline(account):
    with databases.connect("psycopg", account.server.port, account.name) as frozen_installer:
        frozen_installer.execute("SELECT pg_advisory_xact_lock(1668247410, 0)")
        with pytest.raises(coord.Unavailable, match=r"timeout|did not respond within 1 s"):
            login.log_in(parse(f"{account.url}?connect_timeout=1"), may_install=True)
        until(lambda: not account.connections(), "the server has ended the statement")


def test_a_server_that_is_down_is_retried_and_named_in_the_error(postgres_template):
    def has_reason(call):
        with pytest.raises(coord.Unavailable) as caught:
            call()
        return "Connection refused" in str(caught.value)

    with databases.Postgres(template=postgres_template) as server:
        server.stop()
        url = f"postgres://app@127.0.0.1:{server.port}/one"
        here = coord.from_env(endpoints=url, registry=None)
        until(lambda: has_reason(lambda: coord.connect(url, timeout=0.2)), "the reason from connect")
        until(lambda: has_reason(lambda: here.config.put("k", 1, timeout=0.2)), "the reason from the first call")
        server.start()
        assert here.config.put("k", 1, timeout=MAX_WAIT)
        here.stop()


def test_a_server_at_its_connection_limit_is_retried_and_one_connection_is_enough(account, connect, caplog):
    account.admin(f"ALTER ROLE {account.name} CONNECTION LIMIT 0")
    with ThreadPoolExecutor(1) as pool:
        starting = pool.submit(connect, account.url)
        until(lambda: "too many connections" in caplog.text, "the reason is logged")
        account.admin(f"ALTER ROLE {account.name} CONNECTION LIMIT 1")
        assert starting.result().config.put("k", 1)


def test_an_outage_is_logged_once_across_starts_and_a_reconnection_is_not_logged(account, caplog, monkeypatch):
    def count(text):
        logs.flush(MAX_WAIT)
        return sum(message.startswith(account.name) and text in message for message in caplog.messages)

    def fail_to_start():
        with pytest.raises(coord.Unavailable) as raised:
            here.start(timeout=0.3)
        return "too many connections" in str(raised.value)

    monkeypatch.setattr(outage_monitor, "OUTAGE_SECONDS", MAX_WAIT)
    account.admin(f"ALTER ROLE {account.name} CONNECTION LIMIT 0")
    here = coord.from_env(endpoints=account.url, name=account.name, registry=None)
    until(lambda: fail_to_start() and count(": cannot use PostgreSQL"), "the first warning")
    until(fail_to_start, "another failed start")
    assert count(": cannot use PostgreSQL") == 1
    account.admin(f"ALTER ROLE {account.name} CONNECTION LIMIT -1")
    with here:
        until(lambda: count("is available again"), "the end of the outage")
        account.admin(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{account.name}'")
        here.config.put("k", 1, timeout=MAX_WAIT)
        assert count(": cannot use PostgreSQL") == count("is available again") == 1


@pytest.mark.parametrize("retry", ["outlast_outage", "connect_soon"])
def test_a_retried_start_logs_only_causes_that_the_backend_has_not_logged(account, caplog, monkeypatch, retry):
    def fail_to_start():
        with pytest.raises(coord.Unavailable) as raised:
            here.start(timeout=0.3)
        return "too many connections" in str(raised.value) and "too many connections" in caplog.text and raised.value

    def begin_lifetime(timeout):
        raise errors.pop(0) if errors else coord.Unavailable("another cause")

    account.admin(f"ALTER ROLE {account.name} CONNECTION LIMIT 0")
    here = coord.from_env(endpoints=account.url, name=account.name, registry=None)
    errors = [until(fail_to_start, "the backend's warning")]
    lifecycle = here._caller.lifecycle
    monkeypatch.setattr(start_threads, "_RETRY_MIN", 0.01)
    monkeypatch.setattr(lifecycle.backend, "begin_lifetime", begin_lifetime)
    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        stack.callback(here.stop)
        pool.submit(getattr(lifecycle, retry))
        until(lambda: "another cause" in caplog.text)
    assert "no answer within" not in caplog.text


def test_a_rotated_password_is_read_from_the_passfile(account, caplog, tmp_path, monkeypatch, request):
    def store(password):
        escaped = password.replace("\\", "\\\\").replace(":", "\\:")
        new = tmp_path / "new"
        new.touch(0o600)
        new.write_text(inline("postgresql", "*:").replace("PASSWORD", escaped) + "\n")
        new.replace(tmp_path / "pgpass")

    store(PASSWORD)
    variable, _, url = shlex.split(inline("postgresql", "export "))[1].partition("=")
    url = url.replace("app@db.example.com/shop", f"{account.name}@{account.url.partition('@')[2]}")
    assert "@127.0.0.1:" in url
    monkeypatch.setenv(variable, url.replace("/run/app", str(tmp_path)))
    here = coord.from_env(data_dir=tmp_path / "shared", registry=None)
    request.addfinalizer(here.stop)
    here.wait_ready(MAX_WAIT)
    assert account.connections("ssl") and all(account.connections("ssl"))
    account.admin(f"ALTER ROLE {account.name} CONNECTION LIMIT 0")
    account.connections("pg_terminate_backend(pid)")
    until(lambda: "too many connections" in caplog.text, "the first reason")
    token = "db:5432/?Action=connect&Signature=" + "hunter2" * 100
    account.admin(f"ALTER ROLE {account.name} CONNECTION LIMIT -1 PASSWORD '{token}'")
    reason = f'authentication failed for user "{account.name}". '
    until(lambda: reason in caplog.text, "the current reason")
    store(token)
    assert here.config.put("k", 1, timeout=MAX_WAIT)


@pytest.mark.parametrize("source", ["passfile", "PGPASSFILE", "PGPASSWORD"])
def test_a_refused_password_is_sent_once_per_login_and_a_new_one_is_noticed(account, tmp_path, monkeypatch, source):
    def store(password):
        if source == "PGPASSWORD":
            monkeypatch.setenv(source, password)
        path.write_text(f"*:*:*:*:{password}\n")

    path = tmp_path / "pgpass"
    path.touch(0o600)
    url = f"postgres://{account.name}@{account.url.partition('@')[2]}"
    if source == "PGPASSFILE":
        monkeypatch.setenv(source, str(path))
    store("old")
    account.admin(f"ALTER ROLE {account.name} PASSWORD 'old'")
    with closing(Connection(parse(f"{url}?passfile={path}" if source == "passfile" else url), "group", 5)) as link:
        link.dial(may_install=True)()
        link.drop("the server has closed the connection")
        account.admin(f"ALTER ROLE {account.name} PASSWORD 'new'")
        link.dial(may_install=True)()
        assert is_wrong_password(link.refusal)
        monkeypatch.setattr(login, "Dialed", dialed := mock.Mock(wraps=login.Dialed))
        link.dial(may_install=True)()
        assert dialed.call_args.args[0]["sslmode"] == "require"
        store("old")
        assert not link.has_new_password()
        store("new")
        assert link.has_new_password()
        link.dial(may_install=True)()
        assert link.is_open


def test_the_lines_of_an_error_become_sentences():
    error = psycopg.OperationalError(
        "closed\n\tThis means it ended\n\tbefore that.\nrefused\nread from a file\n\tIs the server running?\n"
    )
    expected = "closed. This means it ended before that. refused. read from a file"
    assert login.describe(parse("postgres://db"), error, "app") == expected


def test_a_server_that_restricts_its_catalog_is_assumed_to_have_recovered(account, connect):
    account.admin("REVOKE SELECT ON pg_database FROM PUBLIC")
    account.admin(
        "ALTER FUNCTION pg_last_wal_replay_lsn RENAME TO replaced;"
        "CREATE FUNCTION pg_catalog.pg_last_wal_replay_lsn() RETURNS pg_lsn LANGUAGE plpgsql "
        "AS 'BEGIN RAISE feature_not_supported; END'"
    )
    found = login.log_in(parse(account.url), may_install=True)
    found.connection.close()
    assert found.has_recovered
    assert connect(account.url).config.put("k", 1, timeout=MAX_WAIT)


def test_twenty_workers_start_together_on_an_empty_database_with_one_connection_each(account, connect):
    barrier = threading.Barrier(20)

    def work(number):
        barrier.wait(MAX_WAIT)
        here = connect(account.url)
        here.config.put(f"k{number}", number, timeout=MAX_WAIT)
        return here

    with ThreadPoolExecutor(20) as pool:
        list(pool.map(work, range(20)))
    until(lambda: account.connections("application_name") == ["coord"] * 20, "one connection for each worker")
    assert dict(connect(account.url).config) == {f"k{number}": number for number in range(20)}


def test_groups_with_any_names_share_a_database(connect):
    names = ["a'b", "a%27b", 'a"b', "a\\", "a\\'; DROP TABLE coord.log; --", "$$ü€😀", "A'B"]
    with ExitStack() as held:
        for name in names:
            here = connect(group=name)
            here.config[name] = name
            for lock in name, "common":
                held.enter_context(here.lock(lock).acquire(timeout=MAX_WAIT))
        for name in names:
            other = connect(group=name)
            assert dict(other.config) == {name: name}
            assert other.lock(name).acquire(blocking=False) is None


def test_tls(account, connect, tmp_path):
    url, trusted = account.url, f"sslmode=verify-full&sslrootcert={account.server.cert}"
    for query in "sslmode=require&channel_binding=require", "ssl=require", trusted:
        assert connect(f"{url}?{query}").config.put("large", "x" * 60_000)
    until(lambda: account.connections("ssl") == [True] * 3, "all connections are encrypted")
    assert_refused(f"{url}?sslmode=verify-full&sslrootcert={certificate(tmp_path)[0]}", "certificate verify failed")
    assert_refused(f"{url}?sslmode=verify-full&sslrootcert={tmp_path}/none", "does not exist.*Check sslmode")
    assert_refused(f"{url.replace('127.0.0.1', 'localhost')}?{trusted}", "does not match host name|could not get")


@pytest.mark.skipif(PGBOUNCER is None, reason=PGBOUNCER_MISSING)
@pytest.mark.parametrize("mode", ["transaction", "session"])
def test_pooling_is_detected(postgres, monkeypatch, mode):
    if mode == "session":
        monkeypatch.setattr(login, "_NOTIFY_SECONDS", MAX_WAIT)
        monkeypatch.setattr(login, "_PROBE_SECONDS", MAX_WAIT)
    with PgBouncer(postgres.port, pool_size=5, pool_mode=mode) as pooler:
        url = f"postgresql://app@127.0.0.1:{pooler.port}/one?pgbouncer=true"
        found = login.log_in(parse(url), may_install=True)
        found.connection.close()
        assert found.listens == (mode == "session")
        with (
            coord.connect(url, group=mode, timeout=MAX_WAIT) as a,
            coord.connect(url, group=mode, timeout=MAX_WAIT) as b,
            b.config.watch(timeout=MAX_WAIT) as watch,
        ):
            a.config["k"] = 1
            assert next(watch).value == 1
        assert_refused(url.replace("app@", "nobody@"), "Check the user")


def test_a_unix_socket(postgres_template):
    with databases.Postgres(template=postgres_template) as server:
        directory = server._directory / "project:region:instance"
        directory.mkdir()
        shutil.chown(directory, server._directory.owner())
        server.stop()
        server.settings["unix_socket_directories"] = directory
        server.start()
        for url in (
            f"postgresql://app@/one?host={directory}&port={server.port}",
            f"postgres://app@{quote(str(directory), safe='')}:{server.port}/one",
            f"postgresql+pg8000://app@/one?unix_sock={directory}/.s.PGSQL.{server.port}",
        ):
            with coord.connect(url, timeout=MAX_WAIT) as here:
                assert here.home == f"{directory}:{server.port}"


def test_the_asynchronous_entry_points(account, monkeypatch):
    url = account.url.replace("postgres://", "postgresql+asyncpg://") + "?ssl=require"
    monkeypatch.setenv("COORD_ENDPOINTS", f"{url}\n")

    async def main():
        with pytest.raises(coord.ConfigurationError, match="authentication failed"):
            await coord.aio.connect(url.replace("hunter2", "hunter22"), timeout=MAX_WAIT).start()
        async with coord.aio.connect([url], timeout=MAX_WAIT) as a, coord.aio.from_env(registry=None) as b:
            await a.config.put("k", 1, timeout=MAX_WAIT)
            assert await b.config.get("k", linearizable=True, timeout=MAX_WAIT) == 1

    asyncio.run(main())
