"""Worker processes on one PostgreSQL server, and the faults that the campaign and the regression tests share."""

import os
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from coord._platform.clock import clock
from real.campaigns.parent import ScriptProcess
from support.databases import dsn, program
from support.pgbouncer import PgBouncer
from support.postgres_proxy import Proxy
from support.releases import PREVIOUS, unpack
from support.standby import Standby
from support.waiting import MAX_WAIT, until

#: The size of a large value in bytes, and the options that permit it.
LARGE = 1_000_000
LARGE_VALUES = {
    "max_value_bytes": 1 << 20,
    "max_transaction_bytes": 2 << 20,
    "max_batch_bytes": 3 << 20,
    "max_append_bytes": 3 << 20,
}
#: Seconds to wait for a lock, which must exceed the longest delay after a restart.
GRANT_WAIT = 240.0


class Link(Proxy):
    def cut(self):
        """Forward nothing until `heal`, and close no connection, so that the client does not notice."""
        self.hold("request")
        self.hold("answer")

    def pass_requests(self):
        self._open["request"].set()

    def _configure(self, far):
        # Otherwise, the buffers would grow until they hold any result. The send buffer depends on the MSS.
        far.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        far.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)


class WorkerProcess(ScriptProcess):
    """Runs `real.postgres.worker.Worker`. All of its connections go through `link`."""

    def __init__(self, name, directory, port, is_pooled, release, skew, **settings):
        self.is_older = release is not None
        self.skew = skew
        self.link, self.is_pooled = Link(port), is_pooled
        url = f"postgresql://app@127.0.0.1:{self.link.port}/one?sslmode=disable&gssencmode=disable"
        script = Path(__file__).with_name("worker.py")
        super().__init__(script, name, directory, url=url, directory=str(directory), **settings)
        if release is not None:
            paths = [str(unpack(release, directory)), *filter(None, sys.path)]
            self.prefix = ["env", f"PYTHONPATH={os.pathsep.join(paths)}"]

    def acquire(self, name, **arguments):
        """Wait for the lock, and return its token."""
        return self.ask("acquire", name=name, **arguments).result(GRANT_WAIT)

    def close(self):
        super().close()
        self.link.close()


class Deployment(ExitStack):
    def __init__(self, server, directory, *, short_gate=False, skew=0.0, machines=3, **options):
        """Use the running `server`. `options` are the workers' `coord.Options`.

        The workers' wall clocks are alternately `skew` seconds ahead and behind. The workers are spread over
        `machines` simulated machines. If `machines` is None, each worker has its own.
        """
        super().__init__()
        self._skew = skew
        self._machines = machines
        self.server, self.directory, self._short_gate, self._options = server, directory, short_gate, options
        self.workers, self.faults = [], 0
        #: Intervals of `clock()` whose commits the database itself may have lost.
        self.losses = []
        #: While two primaries accepted writes: the interval, and the names of the old primary's workers.
        self.split = None
        self.pooler = self._pooler_link = None
        self._offset = 0

    @property
    def alive(self):
        return [worker for worker in self.workers if worker.alive]

    def spawn(self, *, pooled=False, connect=True, is_older=False, **options):
        if pooled and self.pooler is None:
            self._pooler_link = Link(self.server.port)
            self.callback(self._pooler_link.close)
            self.pooler = self.enter_context(PgBouncer(self._pooler_link.port))
        name, port = f"w{len(self.workers)}", (self.pooler if pooled else self.server).port
        settings = {"options": {**self._options, **options}, "short_gate": self._short_gate}
        settings["machine"] = len(self.workers) % self._machines if self._machines else len(self.workers)
        skew = -self._skew if len(self.workers) % 2 else self._skew
        worker = WorkerProcess(name, self.directory, port, pooled, PREVIOUS if is_older else None, skew, **settings)
        self.callback(worker.close)
        self.workers.append(worker)
        worker.start()
        worker.call("set_clock", offset=self._offset + skew)
        if connect:
            worker.call("connect")
        return worker

    def ask(self, sql):
        return self.server.ask(sql, "one")

    def set_clocks(self, offset, *, workers):
        """Set the server's clock, and optionally those of all present and future workers."""
        self.server.set_clock(offset)
        if workers:
            self._offset = offset
            for worker in self.alive:
                worker.call("set_clock", offset=offset + worker.skew)

    def freeze_with_unread_result(self, worker, writer):
        """Pause `worker` while the server is sending it more than the sockets can buffer. Return the server's query."""
        worker.link.hold("request")
        worker.ask("put", key="frozen")
        assert worker.link.holds.wait(MAX_WAIT)
        worker.pause()
        # A result ends with the row that takes it past 1 MiB. These rows make 4 MB of text.
        writer.call("put", key="large", size=LARGE)
        writer.call("put_all", keys=["large", "larger"], size=LARGE)
        worker.link.hold("answer")
        worker.link.pass_requests()
        return until(self.blocked_queries, "the server blocks on the frozen worker", interval=0.1)[0]

    def shared_commits(self):
        """Return the number of rows of each transaction that has appended several."""
        return self.ask("SELECT count(*) FROM coord.log GROUP BY writer::text HAVING count(*) > 1")

    def blocked_queries(self):
        return self.ask("SELECT query FROM pg_stat_activity WHERE wait_event = 'ClientWrite'")

    # -- restores and failovers

    def dump(self):
        self._kept_until = clock()
        self._run("pg_dump", "--format=custom", "--schema=coord", "--file", self.directory / "dump")

    def restore(self, *arguments):
        self._run("pg_restore", "--exit-on-error", *arguments, self.directory / "dump")
        self.losses.append((self._kept_until, clock()))

    def _run(self, name, *arguments):
        subprocess.run([program(name), "--dbname", dsn(self.server.port), *arguments], check=True, timeout=MAX_WAIT)

    def add_stale_standby(self):
        """Start an asynchronous standby, which receives none of the commits after this call."""
        standby = self.enter_context(Standby(self.server, synchronous=False))
        self._kept_until = clock()
        standby.catch_up()
        standby.cut_replication()
        return standby

    def fail_over(self, standby):
        """Crash the primary, promote `standby` unless that has happened, and send all new connections to it."""
        standby.primary.stop()
        self.losses.append((self._kept_until, clock()))
        if self.server is not standby:
            self.promote(standby)
        for link in [self._pooler_link, *(worker.link for worker in self.workers if not worker.is_pooled)]:
            if link is not None:
                link.target = standby.port

    def promote(self, standby):
        """Promote `standby`. Only the direct workers that start later use it."""
        assert standby.ask("SELECT pg_promote()") == [True]
        self.server = standby
