"""A temporary PostgreSQL server, and connections through each driver."""

import atexit
import os
import shutil
import signal
import sqlite3
import subprocess
import tempfile
from contextlib import closing, suppress
from functools import cache
from pathlib import Path

import psycopg
import psycopg2

from support.ports import free_port
from support.waiting import MAX_WAIT, until

INITDB = shutil.which("initdb") or max(map(str, Path("/usr/lib/postgresql").glob("*/bin/initdb")), default=None)
MISSING = "needs PostgreSQL's server, of Debian's package postgresql"
#: The transaction mode for each driver. None selects the default.
DRIVERS = {"psycopg": None, "psycopg2": None, "psycopg-marker": "marker", "psycopg2-marker": "marker", "sqlite": None}
NAMES = ("one", "two")
TABLE = "CREATE TABLE rows (key TEXT PRIMARY KEY)"


def connect(driver, place, name="one"):
    """place: a port, or a directory for SQLite."""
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


def make_sqlite(directory, journal="wal"):
    with closing(connect("sqlite", directory)) as connection:
        connection.executescript(f"PRAGMA journal_mode={journal}; {TABLE}")
    return str(directory)


def make_server_directory():
    """Return a new directory and the arguments of `Popen` to run a server in it. The servers refuse to run as root."""
    directory = Path(tempfile.mkdtemp(prefix="coord-postgres-"))
    arguments = {"cwd": directory, "stdout": subprocess.DEVNULL}
    if os.geteuid() == 0:
        shutil.chown(directory, "nobody")
        arguments["user"] = "nobody"
    return directory, arguments


def program(name):
    return Path(INITDB).resolve().with_name(name)


class Postgres:
    """A server with the databases "one" and "two", owned by the unprivileged user "app". Each has the table `rows`.

    template: a stopped server to copy, which is much faster than `initdb`. The copy has the same system identifier.
    """

    INITDB_OPTIONS = ("--locale=C", "--wal-segsize=1")

    def __init__(self, prepared=20, template=None, **settings):
        self.port, self._process, self._template = free_port(), None, template
        #: Additional environment variables for the server.
        self.environment = {}
        # No test crashes the operating system, so only measurements need fsync.
        self.settings = {"max_prepared_transactions": prepared, "fsync": "off", "wal_keep_size": "64MB", **settings}

    def __enter__(self):
        self._directory, self._as = make_server_directory()
        try:
            self._create()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *error):
        self.stop()
        shutil.rmtree(self._directory)

    def _create(self):
        if self._template is not None:
            subprocess.run(["cp", "-Rp", self._template._directory / "data", "data"], check=True, **self._as)
            self.start()
            return
        arguments = ["-NA", "trust", "-U", "root", "-E", "UTF8", *self.INITDB_OPTIONS, "data"]
        subprocess.run([INITDB, *arguments], check=True, **self._as)
        self.start()
        self.ask("CREATE USER app")
        for name in NAMES:
            self.ask(f"CREATE DATABASE {name} OWNER app")
            with connect("psycopg", self.port, name) as connection:
                connection.execute(TABLE)

    def ask(self, sql, database="postgres"):
        """Run a statement as the superuser, and return the first column."""
        with psycopg.connect(dsn(self.port, database), user="root", autocommit=True) as connection:
            return run(connection, sql)

    def prepared(self):
        return self.ask("SELECT gid FROM pg_prepared_xacts")

    @property
    def running(self):
        return self._process is not None and self._process.poll() is None

    def start(self):
        def answers():
            # The server exits at startup while the children of a killed server are still running, so retry.
            if not self.running:
                where = ["-D", "data", "-h", "127.0.0.1", "-p", str(self.port), "-k", ""]
                settings = [f"--{name}={value}" for name, value in self.settings.items()]
                command = [program("postgres"), *where, "--dynamic_shared_memory_type=mmap", *settings]
                environment = {**os.environ, **self.environment}
                self._process = subprocess.Popen(command, stderr=subprocess.DEVNULL, env=environment, **self._as)
            with suppress(psycopg.OperationalError):
                return self.ask("SELECT 1")

        until(answers, "PostgreSQL")

    def stop(self, signal_number=signal.SIGQUIT):
        """Shut down, by default as in a crash. Unlike `kill`, this frees the server's shared memory."""
        if self.running:
            self._process.send_signal(signal_number)
            self._process.wait(MAX_WAIT)

    def kill(self):
        children = self.ask("SELECT pid FROM pg_stat_activity WHERE pid != pg_backend_pid()")
        self._process.kill()
        for child in children:
            with suppress(ProcessLookupError):
                os.kill(child, signal.SIGKILL)
        self._process.wait(MAX_WAIT)


@cache
def template():
    """Return a stopped server to copy. It is created once for each process, because `initdb` takes seconds."""
    server = Postgres().__enter__()
    # A clean shutdown, because a new group delays its first grant on a server that has recovered from a crash.
    server.stop(signal.SIGINT)
    owner = os.getpid()
    atexit.register(lambda: os.getpid() == owner and server.__exit__())
    return server


class DefaultPostgres(Postgres):
    """A server with default settings. It sorts text by the rules of a language, as most installations do."""

    INITDB_OPTIONS = ("--locale=C", "--locale-provider=icu", "--icu-locale=en-US")

    def __init__(self):
        super().__init__()
        self.settings = {}
