"""A PostgreSQL on a port of its own, and connections of each driver."""

from __future__ import annotations

import os
import shutil
import signal
import sqlite3
import subprocess
import tempfile
import time
from contextlib import closing, suppress
from pathlib import Path

import psycopg
import psycopg2

from ports import free_port

PATIENCE = 60.0
INITDB = shutil.which("initdb") or max(map(str, Path("/usr/lib/postgresql").glob("*/bin/initdb")), default=None)
MISSING = "needs PostgreSQL's server, of Debian's package postgresql"
#: The mode of each.
DRIVERS = {"psycopg": None, "psycopg2": None, "psycopg-marker": "marker", "psycopg2-marker": "marker", "sqlite": None}
TABLE = "CREATE TABLE rows (key TEXT PRIMARY KEY)"


def until(condition, what, seconds=PATIENCE):
    """For what sends no event."""
    deadline = time.monotonic() + seconds
    while not (found := condition()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.02)
    return found


def connect(driver, place, name="one"):
    """place: a port, or for SQLite a folder."""
    if driver == "sqlite":
        return sqlite3.connect(f"{place}/{name}.db", timeout=0.2)
    return (psycopg2 if driver.startswith("psycopg2") else psycopg).connect(dsn(place, name))


def dsn(port, name="one"):
    return f"host=127.0.0.1 port={port} user=app dbname={name} sslmode=disable gssencmode=disable"


def run(connection, sql):
    cursor = connection.cursor()
    cursor.execute(sql)
    return [row[0] for row in cursor.fetchall()] if cursor.description else None


def write(connection, key):
    run(connection, f"INSERT INTO rows VALUES ('{key}')")


def read(connection, key):
    return bool(run(connection, f"SELECT 1 FROM rows WHERE key = '{key}'"))


def make_sqlite(folder, journal="wal"):
    with closing(connect("sqlite", folder)) as connection:
        connection.executescript(f"PRAGMA journal_mode={journal}; {TABLE}")
    return str(folder)


class Postgres:
    """With the databases "one" and "two" of a user without special rights."""

    def __init__(self, prepared=20):
        self.port, self._prepared, self._process = free_port(), prepared, None

    def __enter__(self):
        self._folder = tempfile.mkdtemp(prefix="coord-postgres-")
        self._as = {"cwd": self._folder, "stdout": subprocess.DEVNULL}
        if os.geteuid() == 0:  # it refuses to run as root
            shutil.chown(self._folder, "nobody")
            self._as["user"] = "nobody"
        try:
            subprocess.run(
                [INITDB, "-NA", "trust", "-U", "root", "-E", "UTF8", "--locale=C", "data"], check=True, **self._as
            )
            self.start()
            for sql in ("CREATE USER app", "CREATE DATABASE one OWNER app", "CREATE DATABASE two OWNER app"):
                self.ask(sql)
            for name in ("one", "two"):
                with connect("psycopg", self.port, name) as connection:
                    connection.execute(TABLE)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *error):
        if self._process is not None:
            self._process.send_signal(signal.SIGQUIT)
            self._process.wait(PATIENCE)
        shutil.rmtree(self._folder)

    def ask(self, sql):
        with psycopg.connect(dsn(self.port, "postgres"), user="root", autocommit=True) as connection:
            return run(connection, sql)

    def prepared(self):
        return self.ask("SELECT gid FROM pg_prepared_xacts")

    def start(self):
        def answers():
            # It gives up while the children of a killed one are still there.
            if self._process is None or self._process.poll() is not None:
                program = Path(INITDB).resolve().with_name("postgres")
                where = ["-D", "data", "-h", "127.0.0.1", "-p", str(self.port), "-k", ""]
                settings = [f"--max_prepared_transactions={self._prepared}", "--dynamic_shared_memory_type=mmap"]
                self._process = subprocess.Popen([program, *where, *settings], stderr=subprocess.DEVNULL, **self._as)
            with suppress(psycopg.OperationalError):
                return self.ask("SELECT 1")

        until(answers, "PostgreSQL")

    def kill(self):
        children = self.ask("SELECT pid FROM pg_stat_activity WHERE pid != pg_backend_pid()")
        self._process.kill()
        for child in children:
            with suppress(ProcessLookupError):
                os.kill(child, signal.SIGKILL)
        self._process.wait(PATIENCE)
