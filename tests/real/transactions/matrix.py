"""The crash matrix: a transaction stops at a step, a fault occurs, and recovery must apply all its writes or none.

Three hosts each have a worker that calls `coord.open` with keys and registers the databases. The transaction
coordinator is a second worker on one host. With PostgreSQL, a transaction has two databases, and stops at the first.
In marker mode, the stops named "decision" refer to the intent that the group records. A cell is one stop and one fault.
"""

import secrets
import time
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import coord
from coord._consensus.security.keys import generate
from real.transactions.deployment import Deployment
from support.databases import DRIVERS, connect, make_sqlite, read
from support.member_processes import Group, MemberProcess
from support.postgres_proxy import Proxy
from support.waiting import MAX_WAIT, until

GRACE = 2.0
#: A lasting fault gives recovery time to take over.
FAULT_SECONDS = 2 * GRACE
#: Each poll opens a connection to PostgreSQL, and many harnesses may run at once.
POLL_SECONDS = 0.15
OPTIONS = {"transaction_grace": GRACE, "session_ttl": 3.0, "election_timeout": (0.75, 1.5)}
#: The step at which the transaction coordinator stops, and the event that `_lead_up` then awaits before the fault.
STOPS = {
    "before the prepare": ("before tpc_prepare", ""),
    "prepare sent": ("before tpc_prepare", "request"),
    "prepared, not answered": ("before tpc_prepare", "answer"),
    "one prepared": ("after tpc_prepare", ""),
    "all prepared": ("before decision", ""),
    "decision proposed": ("proposed", ""),
    "decision committed": ("proposed", "decided"),
    "decision answered": ("after decision", ""),
    "before the commit": ("before tpc_commit", ""),
    "commit sent": ("before tpc_commit", "request"),
    "done, not answered": ("before tpc_commit", "answer"),
    "one done": ("after tpc_commit", ""),
    "all done": ("before acknowledgement", ""),
    "acknowledgement sent": ("after acknowledgement", ""),
    "acknowledged, forgotten": ("after acknowledgement", "forgotten"),
    "session expired, decided": ("after decision", "expired"),
    "session expired, forgotten": ("before decision", "expired"),
}
#: The faults of each setup. With a standby, which is synchronous, every fault ends in a failover.
SETUPS = {
    "direct": ("SIGKILL", "SIGSTOP", "leader killed", "group cut", "PostgreSQL killed", "PostgreSQL cut"),
    "PgBouncer": ("SIGKILL", "SIGSTOP", "PostgreSQL killed", "PgBouncer killed"),
    "standby": ("failover", "replication delayed", "replication cut", "wait cancelled", "restart during wait"),
    "PgBouncer+standby": ("failover", "wait cancelled"),
}


def cells(driver, setup):
    """Yield each stop with each fault. SQLite skips those that need a server or a network connection."""
    for stop, (_, then) in STOPS.items():
        for fault in SETUPS[setup]:
            needs_server = setup != "direct" or then in ("request", "answer") or fault.startswith("PostgreSQL")
            if driver != "sqlite" or not needs_server:
                yield stop, fault


class Result(NamedTuple):
    #: Whether the map and each database have the write.
    found: dict[str, bool]
    #: The outcome that the transaction coordinator reported; "nothing" if it was killed.
    reported: str
    #: From the end of the fault to the end of recovery.
    seconds: float
    #: Whether the required lock still waits for the transaction.
    lock_waits: bool

    @property
    def outcome(self):
        written = set(self.found.values())
        return "mixed" if len(written) > 1 else "committed" if True in written else "aborted"

    @property
    def violation(self):
        if self.outcome == "mixed":
            return f"mixed outcome: {self.found}; reported: {self.reported}"
        if self.reported not in (self.outcome, "in doubt", "nothing"):
            return f"{self.outcome}, but reported as {self.reported}"
        return "the lock still waits for the transaction" if self.lock_waits else ""


class Harness(ExitStack):
    def __init__(self, driver, setup, directory):
        super().__init__()
        self.driver, self.modes = driver, {"one": DRIVERS[driver]}
        with ExitStack() as stack:
            if driver == "sqlite":
                self.servers, self.place = None, make_sqlite(directory)
            else:
                self.servers = stack.enter_context(
                    Deployment(pooled="PgBouncer" in setup, replicated="standby" in setup)
                )
                self.place, self.modes["two"] = self.servers.port, None
            key_file = str(directory / "key")
            generate(key_file)
            self.group = stack.push(Group(directory, **OPTIONS))
            self.worker = stack.enter_context(closing(MemberProcess("a", self.group.peers, directory, OPTIONS)))
            self.worker.log = directory / "coordinator.log"
            for process in (*self.group.members.values(), self.worker):
                process.forked = True
                process.script = Path(__file__).with_name("worker.py")
                process.settings |= {"key_file": key_file, "driver": driver, "modes": self.modes}
                process.settings["recovers"] = None if process is self.worker else self.place
            self.group.start(*self.group.members)
            self.here = stack.enter_context(coord.connect(self.group.peers, keys=coord.Keys.load(key_file)))
            self.push(stack.pop_all())

    def check(self, stop, fault):
        """Run one cell, fail if it violates a guarantee, and return the outcome."""
        result = self.run(stop, fault)
        assert not result.violation, f"{stop}, {fault}: {result.violation}"
        return result.outcome

    def run(self, stop, fault):
        key, (hook, then), worker = secrets.token_hex(8), STOPS[stop], self.worker
        if self.servers:
            self.servers.replace_standby()
        if not worker.alive:
            worker.start()
        with closing(Proxy(self.place)) as proxy:
            worker.call("reset")
            running = worker.ask("run", key=key, stop=hook, place=proxy.port if self.servers else self.place)
            id = worker.call("reached")
            self._lead_up(then, worker, proxy, id)
            with self._fault(fault, proxy, id):
                proxy.heal()
                if worker.alive:
                    worker.ask("go")
                if worker.alive and fault not in ("SIGSTOP", "group cut"):
                    worker.call("link", cut=False)
            ended = time.monotonic()
            if worker.alive:
                worker.call("link", cut=False)
            reported = running.result(MAX_WAIT) if worker.alive else "nothing"
            until(partial(self._is_clean, id), f"the recovery of {id}", interval=POLL_SECONDS)
            seconds = time.monotonic() - ended
        return Result(self._read(key), reported, seconds, bool(self.here.lock(key).describe().transactions))

    def _read(self, key):
        found = {"map": self.here.config.get(key, False, linearizable=True)}
        place = self.servers.primary.port if self.servers else self.place
        for name in self.modes:
            with closing(connect(self.driver, place, name)) as connection:
                found[name] = read(connection, key)
        return found

    def _lead_up(self, then, worker, proxy, id):
        status = partial(self.here.transactions.status, id)
        if then in ("request", "answer"):
            proxy.hold(then)
            worker.call("go")
            assert proxy.holds.wait(MAX_WAIT)
        elif then == "decided":
            until(lambda: status().state != "undecided", "the decision")
        elif then == "forgotten":
            until(lambda: (found := status()).state != "undecided" and not found.owner, "the end of the record")
        elif then == "expired":
            worker.call("link", cut=True)
            until(lambda: not status().attended, "the end of the session")

    @contextmanager
    def _fault(self, fault, proxy, id):
        """Start the fault, let the caller resume the transaction coordinator, and end the fault."""
        worker, servers = self.worker, self.servers
        match fault:
            case "SIGKILL":
                worker.kill()
                yield
            case "SIGSTOP":
                worker.pause()
                yield
                time.sleep(FAULT_SECONDS)
                worker.resume()
            case "group cut":
                worker.call("link", cut=True)
                yield
                time.sleep(FAULT_SECONDS)
            case "leader killed":
                leader = self._leader_on_another_host()
                leader.kill()
                yield
                leader.start()
            case "PostgreSQL killed" | "PgBouncer killed":
                server = servers.primary if fault == "PostgreSQL killed" else servers.pgbouncer
                server.kill()
                yield
                server.start()
            case "PostgreSQL cut":
                proxy.reset()
                yield
            case "failover":
                servers.fail_over()
                yield
            case _:
                yield from self._replication_fault(fault, id)

    def _replication_fault(self, fault, id):
        standby, is_clean = self.servers.standby, partial(self._is_clean, id)
        if fault == "replication delayed":
            standby.delay_replication()
        else:
            standby.cut_replication()
        yield
        if fault == "restart during wait":
            # After the restart, the commit is visible on the primary although the standby never received it.
            _poll(lambda: standby.waiting() or is_clean())
            standby.primary.stop()
            standby.primary.start()
        if fault == "wait cancelled":
            _poll(lambda: not standby.cancel_waits() and is_clean())
        else:
            _poll(is_clean)
        if fault == "replication delayed":
            standby.resume_replication()
            standby.catch_up()
        self.servers.fail_over()

    def _leader_on_another_host(self):
        """Return a leader on another host, because the transaction coordinator would take over a local member."""
        while (leader := self.group.leader()).name == self.worker.name:
            self.here.cluster.transfer_leadership("b")
        return leader

    def _is_clean(self, id):
        if self.here.transactions.status(id).state == "undecided" or self.here.transactions.in_doubt():
            return False
        return not (self.servers and self.servers.primary.prepared())


def _poll(condition):
    """Wait until the condition holds, but no longer than a fault lasts."""
    deadline = time.monotonic() + FAULT_SECONDS
    while not condition() and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
