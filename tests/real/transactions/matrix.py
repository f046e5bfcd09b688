"""The crash matrix: a transaction stops at a step, a fault strikes, and recovery must leave all of it or nothing.

Three members, the coordinator and PostgreSQL are processes; the resolver is in this one. With PostgreSQL a transaction
has two databases, and stops at the first. In marker mode the "decision" of the group is the intent.
"""

from __future__ import annotations

import secrets
import time
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

import coord
from processes.harness import Group, MemberProcess
from safety import never
from transactions.databases import DRIVERS, PATIENCE, Postgres, connect, make_sqlite, read, until
from transactions.wire import Wire

GRACE = 2.0
OPTIONS = {"transaction_grace": GRACE, "session_ttl": 3.0, "election_timeout": (0.75, 1.5)}
#: Where the coordinator stops, and what then happens before the fault.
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
FAULTS = ("SIGKILL", "SIGSTOP", "leader killed", "group cut", "PostgreSQL killed", "PostgreSQL cut")


def cells(driver):
    """SQLite has neither a server nor a wire."""
    for stop, (_, then) in STOPS.items():
        for fault in FAULTS:
            if driver != "sqlite" or not (then in ("request", "answer") or fault.startswith("PostgreSQL")):
                yield stop, fault


class Lab(ExitStack):
    def __init__(self, driver, folder):
        super().__init__()
        self.driver, self.folder, self.modes = driver, folder, {"one": DRIVERS[driver]}
        with ExitStack() as stack:
            if driver == "sqlite":
                self.postgres, self.place = None, make_sqlite(folder)
            else:
                self.postgres = stack.enter_context(Postgres())
                self.place, self.modes["two"] = self.postgres.port, None
            self.group = stack.enter_context(Group(folder, **OPTIONS))
            self.here = stack.enter_context(
                coord.connect(self.group.peers, options=coord.Options(transaction_grace=GRACE))
            )
            for name, mode in self.modes.items():
                self.here.transactions.register(name, connect=partial(connect, driver, self.place, name), mode=mode)
            self.push(stack.pop_all())

    def cell(self, stop, fault):
        """Returns the outcome, what the coordinator was told, and the seconds from the fault's end to recovery's."""
        key, (hook, then) = secrets.token_hex(8), STOPS[stop]
        worker = MemberProcess("a", self.group.peers, self.folder, OPTIONS)
        worker.script, worker.log = Path(__file__).with_name("worker.py"), self.folder / "worker.log"
        with closing(worker), closing(Wire(self.place)) as wire:
            worker.start()
            place = wire.port if self.postgres else self.place
            running = worker.ask("run", key=key, stop=hook, driver=self.driver, place=place, modes=self.modes)
            id = worker.call("reached")
            self._lead_up(then, worker, wire, id)
            with self._fault(fault, worker, wire):
                wire.mend()
                if worker.alive:
                    worker.ask("go")
                if worker.alive and fault not in ("SIGSTOP", "group cut"):
                    worker.call("link", cut=False)
            ended = time.monotonic()
            if worker.alive:
                worker.call("link", cut=False)
            told = running.result(PATIENCE) if worker.alive else "nothing"
            until(partial(self._is_clean, id), f"the recovery of {id}")
            took = time.monotonic() - ended
        found = {"map": self.here.config.get(key, False, linearizable=True)}
        for name in self.modes:
            with closing(connect(self.driver, self.place, name)) as connection:
                found[name] = read(connection, key)
        never(len(set(found.values())) > 1, f"{stop}, {fault}: a mixed outcome: {found}")
        outcome = "committed" if found["map"] else "aborted"
        never(told not in (outcome, "in doubt", "nothing"), f"{stop}, {fault}: {outcome}, but told {told}")
        never(self.here.lock(key).describe().transactions, "the lock still waits for it")
        return outcome, told, took

    def _lead_up(self, then, worker, wire, id):
        status = partial(self.here.transactions.status, id)
        if then in ("request", "answer"):
            wire.hold(then)
            worker.call("go")
            assert wire.holds.wait(PATIENCE)
        elif then == "decided":
            until(lambda: status().state != "undecided", "the decision")
        elif then == "forgotten":
            until(lambda: status().state == "no longer known", "the end of the record")
        elif then == "expired":
            worker.call("link", cut=True)
            until(lambda: not status().attended, "the end of the session")

    @contextmanager
    def _fault(self, fault, worker, wire):
        """The coordinator is let go on within it."""
        leader = self.group.leader()
        begin, seconds, end = {
            "SIGKILL": (worker.kill, 0, bool),
            "SIGSTOP": (worker.pause, 2 * GRACE, worker.resume),
            "leader killed": (leader.kill, 0, leader.start),
            "group cut": (partial(worker.call, "link", cut=True), 2 * GRACE, bool),
            "PostgreSQL killed": (lambda: self.postgres.kill(), 0, lambda: self.postgres.start()),
            "PostgreSQL cut": (wire.cut, 0, bool),
        }[fault]
        begin()
        yield
        time.sleep(seconds)
        end()

    def _is_clean(self, id):
        if self.here.transactions.status(id).state == "undecided" or self.here.transactions.in_doubt():
            return False
        return not (self.postgres and self.postgres.prepared())
