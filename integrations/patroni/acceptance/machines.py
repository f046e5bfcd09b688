"""Simulates three machines that each run Patroni, PostgreSQL and a member of the store, and writes to all three."""

import itertools
import json
import subprocess
import sys
import threading
import time
from contextlib import closing, suppress
from pathlib import Path

import psutil
import psycopg2

from checker import Write

TTL, LOOP_WAIT, RETRY_TIMEOUT = 20, 2, 8
#: Fixed ports are safe, because the run has its own network namespace.
_ports = itertools.count(7400)
#: Starts a program and adopts its orphans (36 is PR_SET_CHILD_SUBREAPER), because the postmaster detaches from Patroni.
_ADOPTER = """import contextlib, ctypes, os, sys
ctypes.CDLL(None).prctl(36, 1, 0, 0, 0)
print(os.spawnvp(os.P_NOWAIT, "sh", ["sh", "-c", 'exec "$@" >&2', "sh", *sys.argv[1:]]), flush=True)
with contextlib.suppress(ChildProcessError):
    while True:
        os.wait()
"""
_WRITE = "INSERT INTO beats VALUES (now()) RETURNING left(pg_walfile_name(pg_current_wal_lsn()), 8)"


def until(what, condition, pause=0.2):
    deadline = time.monotonic() + 240
    while not (found := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"Timed out waiting for {what}.")
        time.sleep(pause)
    return found


class Machine:
    def __init__(self, name):
        self.name, self.directory = name, Path(name).absolute()
        self.directory.mkdir()
        self.file, self.log = self.directory / "patroni.yml", self.directory / "patroni.log"
        self.at = {use: f"127.0.0.1:{next(_ports)}" for use in ("rest", "postgres", "coord", "raft", "etcd", "peer")}
        self.adopters = []

    def start(self, store, machines):
        if store == "etcd":
            peers = ",".join(f"{each.name}=http://{each.at['peer']}" for each in machines)
            etcd = "etcd --listen-client-urls http://{etcd} --advertise-client-urls http://{etcd} --data-dir {0}/etcd"
            etcd += " --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} --name {0}"
            self._run(
                [*etcd.format(self.name, **self.at).split(), "--initial-cluster", peers], self.directory / "etcd.log"
            )
        self.file.write_text(json.dumps({**self._settings(), **self._section(store, machines)}))
        self.patroni = self._run([sys.executable, "-m", "patroni", self.file], self.log)

    def kill(self):
        """Kill all of the machine's processes. They are suspended first, so that none can react to another's exit."""
        stopped = set()
        roots = [psutil.Process(adopter.pid) for adopter in self.adopters]
        while running := {process for root in roots for process in root.children(recursive=True)} - stopped:
            for process in running:
                with suppress(psutil.NoSuchProcess):
                    process.suspend()
            stopped |= running
        for process in stopped:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        while self.adopters:
            self.adopters.pop().wait(60)

    def connect(self):
        connection = psycopg2.connect(f"postgresql://postgres@{self.at['postgres']}/postgres", connect_timeout=5)
        connection.autocommit = True
        return closing(connection)

    def ask(self, statement):
        """Run a SQL statement, and return the first value of its result, or None on a database error."""
        with suppress(psycopg2.Error), self.connect() as connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return cursor.fetchone()[0]

    def await_renewal(self):
        def renewals():
            return self.log.read_text().count("the leader with the lock")

        before = renewals()
        until(f"{self.name} to renew the leader key", lambda: renewals() > before, 0.02)

    def _run(self, command, log):
        with open(log, "a") as output:
            adopter = subprocess.Popen(
                [sys.executable, "-c", _ADOPTER, *command], stdout=subprocess.PIPE, stderr=output
            )
        self.adopters.append(adopter)
        with adopter.stdout:
            return psutil.Process(int(adopter.stdout.readline()))

    def _section(self, store, machines):
        own, everybody, data = self.at[store], [each.at[store] for each in machines], str(self.directory / store)
        if store == "coord":
            return {"coord": {"bind": own, "seeds": everybody, "data_dir": data, "key": "patroni.key"}}
        if store == "raft":
            return {"raft": {"self_addr": own, "partner_addrs": sorted({*everybody} - {own}), "data_dir": data}}
        return {"etcd3": {"hosts": everybody}}

    def _settings(self):
        times = {"ttl": TTL, "loop_wait": LOOP_WAIT, "retry_timeout": RETRY_TIMEOUT}
        return {
            "scope": "orders",
            "name": self.name,
            "restapi": {"listen": self.at["rest"], "connect_address": self.at["rest"]},
            "bootstrap": {"dcs": {**times, "postgresql": {"use_pg_rewind": True}}, "initdb": ["no-sync"]},
            "postgresql": {
                "listen": self.at["postgres"],
                "connect_address": self.at["postgres"],
                "data_dir": str(self.directory / "postgres"),
                "pgpass": str(self.directory / "pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                "basebackup": [{"checkpoint": "fast"}],
                # Nine servers share one disk. Skipping fsync is safe, because the kernel survives the simulated
                # crashes.
                "parameters": {"unix_socket_directories": "", "shared_buffers": "8MB", "fsync": "off"},
            },
        }


class Cluster:
    """A running cluster. A write is attempted on each machine ten times a second, and `writes` lists the successes."""

    def __init__(self, store):
        self.machines = [Machine(f"{store}-{number}") for number in (1, 2, 3)]
        self.writes = []
        for machine in self.machines:
            machine.start(store, self.machines)
        self.await_whole().ask("CREATE TABLE beats (at timestamptz); SELECT 1")
        for machine in self.machines:
            threading.Thread(target=self._write, args=(machine,), daemon=True).start()
        self.await_write(0)

    def await_whole(self):
        """Block until both replicas are streaming from the primary, and return the primary."""
        streams = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND replay_lsn IS NOT NULL"
        return until("two replicas", lambda: [each for each in self.machines if each.ask(streams) == 2], 1)[0]

    def await_write(self, after):
        """Block until a write that started after the time `after` has succeeded, and return that write."""
        return until("a write", lambda: [write for write in self.writes if write.began > after])[0]

    def _write(self, machine):
        while True:
            with suppress(psycopg2.Error), machine.connect() as connection, connection.cursor() as cursor:
                cursor.execute("SET log_min_messages = fatal")
                while True:
                    began = time.monotonic()
                    with suppress(psycopg2.errors.ReadOnlySqlTransaction):
                        cursor.execute(_WRITE)
                        self.writes.append(Write(began, time.monotonic(), machine.name, int(cursor.fetchone()[0], 16)))
                    time.sleep(0.1)
            time.sleep(0.1)
