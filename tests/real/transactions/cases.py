"""The databases and drivers on which the tests of transactions run, and a transaction that uses them."""

from contextlib import ExitStack, closing
from functools import partial

import pytest

from support import databases
from support.databases import write

#: The drivers as test parameters. By default, psycopg2 and marker mode are each tested, but not their combination.
POSTGRESQL_CASES = ["psycopg", "psycopg2", "psycopg-marker", pytest.param("psycopg2-marker", marks=pytest.mark.slow)]


class Database(ExitStack):
    def __init__(self, driver, place):
        super().__init__()
        self.driver, self.place, self.mode = driver, place, databases.DRIVERS[driver]
        self.connect = partial(databases.connect, driver, place)

    def open(self):
        return self.enter_context(closing(self.connect()))

    def has(self, key):
        with closing(self.connect()) as connection:
            return databases.read(connection, key)


def on(*drivers):
    return pytest.mark.parametrize("database", drivers, indirect=True)


on_postgres = on(*POSTGRESQL_CASES)
SQLITE_MODES = [{}, {"isolation_level": None}, {"isolation_level": "EXCLUSIVE"}]


def transact(here, connection, key, *, mode=None, then=lambda: None, alone=False):
    with here.transaction() as tx:
        write(tx.enlist(connection, name="one", mode=mode), key)
        if not alone:
            tx.put(key, 1)
        then()
    return tx
