"""A PgBouncer in transaction mode. It runs as a child process, so the system's service is not needed."""

import shutil
import subprocess
from contextlib import ExitStack, suppress

import psycopg

from support.databases import NAMES, connect, dsn, make_server_directory, run
from support.ports import free_port
from support.waiting import MAX_WAIT, until

PGBOUNCER = shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer")
PGBOUNCER_MISSING = "needs PgBouncer, from Debian's package pgbouncer"


class PgBouncer:
    """Pools connections to the server at `server_port`. Connect to `port` as to that server.

    Each database has `pool_size` server connections, which are used round-robin. So consecutive transactions of one
    client run in different sessions. Pass `prepare_threshold=None` to psycopg if a statement runs more than five times.
    """

    def __init__(self, server_port, pool_size=3, *, defaults=False, **settings):
        """defaults: keep PgBouncer's own pool settings, except for those in `settings`."""
        self.port, self._server_port, self._pool_size, self._process = free_port(), server_port, pool_size, None
        tuning = {
            "pool_mode": "transaction",
            "default_pool_size": pool_size,
            "min_pool_size": pool_size,
            "server_round_robin": 1,
            "server_login_retry": 0.1,
        }
        self._settings = {
            "listen_addr": "127.0.0.1",
            "listen_port": self.port,
            "unix_socket_dir": "",
            "auth_type": "trust",
            "auth_file": "users",
            "admin_users": "root",
            **({} if defaults else tuning),
            **settings,
        }

    def __enter__(self):
        self._directory, self._as = make_server_directory()
        try:
            lines = ["[databases]", f"* = host=127.0.0.1 port={self._server_port}", "[pgbouncer]"]
            lines += [f"{name} = {value}" for name, value in self._settings.items()]
            (self._directory / "pgbouncer.ini").write_text("\n".join(lines) + "\n")
            (self._directory / "users").write_text('"app" ""\n"root" ""\n')
            self.start()
            self.fill_pools()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *error):
        if self._process is not None:
            self.kill()
        shutil.rmtree(self._directory)

    def ask(self, command):
        """Run a command of the admin console, such as RECONNECT, and return the first column."""
        with psycopg.connect(dsn(self.port, "pgbouncer"), user="root", autocommit=True) as connection:
            return run(connection, command)

    def start(self):
        def answers():
            assert self._process.poll() is None, "PgBouncer exited at its start"
            with suppress(psycopg.OperationalError):
                return self.ask("SHOW VERSION")

        self._process = subprocess.Popen([PGBOUNCER, "pgbouncer.ini"], stderr=subprocess.DEVNULL, **self._as)
        until(answers, "PgBouncer")

    def fill_pools(self):
        """Open all server connections now. PgBouncer would open them one by one, later."""
        with ExitStack() as stack:
            for name in NAMES * self._pool_size:
                run(stack.enter_context(connect("psycopg", self.port, name)), "SELECT 1")

    def kill(self):
        self._process.kill()
        self._process.wait(MAX_WAIT)
