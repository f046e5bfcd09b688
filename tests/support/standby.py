"""A hot standby whose replication can be delayed or cut, and which can be promoted."""

import subprocess

from support.databases import Postgres, program
from support.postgres_proxy import Proxy
from support.waiting import until

_WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


class Standby(Postgres):
    """A streaming replica of `primary`, with the same settings. Once promoted, it commits without a standby."""

    def __init__(self, primary, synchronous=True):
        super().__init__(**primary.settings)
        self.primary, self._synchronous = primary, synchronous
        self._link = Proxy(primary.port)
        self.settings["primary_conninfo"] = f"host=127.0.0.1 port={self._link.port} user=root sslmode=disable"
        self.settings["wal_retrieve_retry_interval"] = "100ms"

    def __exit__(self, *error):
        self._link.close()
        super().__exit__()
        if self._synchronous and self.primary.running:
            self._set_synchronous_names("")

    def _create(self):
        source = ["-h", "127.0.0.1", "-p", str(self.primary.port), "-U", "root"]
        # Streaming the log would take a second longer. The primary keeps enough of it for the copy.
        options = ["--checkpoint=fast", "--wal-method=fetch", "--no-sync", "--no-manifest", "--write-recovery-conf"]
        subprocess.run([program("pg_basebackup"), "-D", "data", *source, *options], check=True, **self._as)
        self.start()
        if self._synchronous:
            self._set_synchronous_names("*")
        state = "SELECT state || ' ' || sync_state FROM pg_stat_replication"
        expected = "streaming sync" if self._synchronous else "streaming async"
        until(lambda: expected in self.primary.ask(state), "replication")
        # Commits wait for a standby only after the checkpointer has read the setting.
        self.primary.ask("CHECKPOINT")

    def _set_synchronous_names(self, names):
        self.primary.ask(f"ALTER SYSTEM SET synchronous_standby_names = '{names}'")
        self.primary.ask("SELECT pg_reload_conf()")

    def delay_replication(self):
        """Hold the log back until `resume_replication`. The primary still sees a connected standby."""
        self._link.hold("answer")

    def cut_replication(self):
        """Disconnect from the primary until `resume_replication`."""
        self._link.target = None
        self._link.reset()

    def resume_replication(self):
        self._link.target = self.primary.port
        self._link.heal()

    def catch_up(self):
        """Wait until this standby has replayed everything that the primary has committed."""
        [position] = self.primary.ask("SELECT pg_current_wal_flush_lsn()")
        until(lambda: self.ask(f"SELECT pg_last_wal_replay_lsn() >= '{position}'")[0], "the standby to catch up")

    def waiting(self):
        """Return the statements that wait on the primary for this standby."""
        return self.primary.ask(f"SELECT query {_WAITING}")

    def cancel_waits(self):
        """Cancel the waiting statements, and count them. Each succeeds with a warning, on the primary alone."""
        cancelled = set(self.primary.ask(f"SELECT query_start, pg_cancel_backend(pid) {_WAITING}"))
        # If replication resumed before the server handled the signal, the signal would cancel the next statement.
        until(lambda: cancelled.isdisjoint(self.primary.ask(f"SELECT query_start {_WAITING}")), "the cancellation")
        return len(cancelled)

    def fail_over(self):
        """Crash the primary and promote this server. The log that has not arrived is lost."""
        self.cut_replication()
        self.primary.stop()
        assert self.ask("SELECT pg_promote()") == [True]
