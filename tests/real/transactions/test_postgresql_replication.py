"""A write that decides a transaction counts only when the synchronous standby has confirmed it."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import coord
from coord._extensions.transactions.participants.adapt import adapt
from real.transactions.cases import transact
from support.databases import DRIVERS, connect, read, run
from support.standby import Standby
from support.waiting import until

on_postgres = pytest.mark.parametrize("driver", [driver for driver in DRIVERS if driver != "sqlite"])


@pytest.fixture(scope="module")
def standby(postgres):
    with Standby(postgres) as server:
        with closing(connect("psycopg", postgres.port)) as connection:
            adapt(connection, "marker").identity()
        yield server


def cancelling_waits(standby, function):
    """Call `function` while the standby receives nothing, and cancel each wait for it."""
    standby.delay_replication()
    with ThreadPoolExecutor(1) as thread:
        try:
            result = thread.submit(function)
            until(lambda: (standby.cancel_waits(), result.done())[1], "the end of the call")
        finally:
            standby.resume_replication()
    return result.result()


@on_postgres
@pytest.mark.parametrize("setting", ["off", "local"])
def test_a_write_that_the_standby_has_not_confirmed_is_not_a_success(here, postgres, standby, driver, setting, key):
    mode = DRIVERS[driver]
    with closing(connect(driver, postgres.port)) as connection:
        run(connection, f"SET synchronous_commit = {setting}; SET client_min_messages = error")
        connection.commit()
        with pytest.raises(coord.TransactionInDoubt if mode else coord.TransactionAborted, match="standby") as caught:
            cancelling_waits(standby, lambda: transact(here, connection, key, mode=mode))
        assert (key in here.config, postgres.prepared()) == (False, [])
        if mode is None:
            assert (caught.value.retryable, read(connection, key)) == (True, False)
            return
        # The row is visible on the primary, but a failover would still lose it.
        recovering = adapt(connection, mode)
        recovering.identity()
        with pytest.raises(ConnectionError, match="standby"):
            cancelling_waits(standby, lambda: recovering.decide(caught.value.id))
        assert recovering.decide(caught.value.id)


@on_postgres
def test_other_warnings_are_passed_on_and_do_not_abort(here, postgres, driver, key):
    sql = """CREATE TABLE noisy (n int);
        CREATE FUNCTION warn() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE WARNING ''noise''; RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER warn AFTER INSERT ON noisy INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION warn();
        INSERT INTO noisy VALUES (1)"""
    with closing(connect(driver, postgres.port)) as connection:
        if (notices := getattr(connection, "notices", None)) is None:
            notices = []
            connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        transact(here, connection, key, mode=DRIVERS[driver], then=lambda: run(connection, sql))
    postgres.ask("DROP TABLE noisy; DROP FUNCTION warn", "one")
    assert key in here.config
    assert any("noise" in notice for notice in notices)


@on_postgres
def test_recovery_is_refused_on_a_standby(postgres, standby, driver):
    with closing(connect(driver, postgres.port)) as primary, closing(connect(driver, standby.port)) as replica:
        adapt(primary, DRIVERS[driver]).check_recovery()
        with pytest.raises(coord.ConfigurationError, match="standby"):
            adapt(replica, DRIVERS[driver]).check_recovery()
