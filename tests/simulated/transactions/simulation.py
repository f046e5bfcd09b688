"""Workers that commit and recover transactions on a simulated group, and are killed, paused or partitioned at any step.

Some databases are shared by all hosts. Each host also has its own database, which has the same name on every host.
"""

import math
import random
from collections import Counter
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from unittest.mock import patch

import coord
from coord._consensus.machine import transaction_commands
from coord._consensus.machine.state_snapshot import read_state
from coord._consensus.machine.transaction_table import IN_DOUBT
from coord._consensus.wire import version
from coord._extensions.transactions.ledger import LEDGERS
from coord._extensions.transactions.records import TransactionRecords
from coord._features.calls.caller import caller_of
from coord._features.locks.hold_state import state_of
from coord.testing import Group
from support.actors import Scheduler
from support.production import with_follower_commit
from support.simulated_databases import Database

GRACE = 1.0
#: Virtual seconds with faults, in a full and in a short run, and the seconds for recovery afterwards.
FAULT_SECONDS, SHORT_FAULT_SECONDS, RECOVERY_SECONDS = 15.0, 8.0, 15.0
FAULTS = ["paused", *["killed", "slow"] * 3, *["deaf", "disconnected"] * 2]
OPTIONS = coord.Options(
    transaction_grace=GRACE, default_timeout=1.5, session_ttl=3.0, election_timeout=(0.75, 1.5), snapshot_entries=100
)


class Violation(AssertionError):
    pass


def require(condition, message):
    if not condition:
        raise Violation(message)


@contextmanager
def protocol_2():
    """Make transactions behave as under protocol version 2, where no commit is remembered."""
    never = version.NEWEST + 1
    with (
        patch.object(transaction_commands, "_OUTCOMES_SINCE", never),
        patch.object(TransactionRecords, "report", lambda *arguments: IN_DOUBT),
    ):
        yield


@dataclass
class Attempt:
    key: str
    databases: list
    tx: object
    #: Whether it increments the counter. If it holds the lock: its token, and the rows that it saw when it started.
    counts: bool = False
    token: int = 0
    saw: dict = field(default_factory=dict)
    reported: set = field(default_factory=set)


class CommitSimulation:
    """A short run injects faults for less time, and ends as soon as recovery has nothing left to do."""

    def __init__(self, seed, short=False):
        self.short, self.faults_until = short, SHORT_FAULT_SECONDS if short else FAULT_SECONDS
        self.rng = rng = random.Random(seed)
        with with_follower_commit():
            self.group = Group(virtual=True, seed=seed, options=OPTIONS).start()
        self.scheduler = Scheduler(self.group)
        self.shared = [Database("stock", "s", False), Database("bills", "b", False), Database("mail", "m", True)]
        markable = rng.random() < 0.7
        self.own = {name: Database("orders", name, markable) for name in self.group.names}
        self.databases = [*self.shared, *self.own.values()]
        self.fault_rate = rng.choice((0.01, 0.03, 0.08))
        mixed = (self.transact, self.transact, self.locked, self.count, self.ask)
        self.jobs = (self.locked,) if seed % 4 == 3 else mixed
        self.attempts, self.connections, self.seen = [], [], Counter()
        #: The counter values that were written by transactions without a database.
        self.counted = []
        #: (database, row) of commits that a failover lost. The next holder of the lock may miss these.
        self.reappeared = set()

    def run(self):
        with closing(self.scheduler):
            self.group.leader()
            self.group.run(0.5)
            for node in self.group.running:
                self.begin(node)
            self.group.loss = self.rng.choice((0, 0, 0.05))
            while self.group.now < self.faults_until:
                self.group.run(0.5)
                self.check_snapshots()
                self.check_branches()
            self.fault_rate = self.group.loss = 0
            for _ in range(int(RECOVERY_SECONDS / 0.25)):
                self.group.run(0.25)
                self.check_branches()
                if self.short and not self.scheduler.actors and not self.leftovers(self.group.leader()):
                    break
            self.check_final_state()
        return self.seen

    def begin(self, node):
        self.scheduler.host(node)
        for database in (*self.shared, self.own[node.name]):
            node.transactions.register(database.name, connect=partial(self.connect, node, database, 0.1))
        for _ in range(2):
            self.scheduler.spawn(node, partial(self.work, node))

    def connect(self, node, database, share=1.0):
        connection = database.connect(partial(self.step, node, share))
        self.connections = [(node, connection), *(pair for pair in self.connections if not pair[1].closed)]
        return connection

    def name_of(self, database):
        return database.name

    # -- faults

    def step(self, node, share, connection):
        if self.rng.random() < self.fault_rate * share:
            fault, seconds = self.rng.choice(FAULTS), self.rng.uniform(0.2, 4.5)
            self.seen[fault] += 1
            if fault == "disconnected":
                connection.close()
            elif fault == "slow":
                self.scheduler.sleep(seconds)
            else:
                victim = node if self.rng.random() < 0.8 else self.rng.choice(self.group.running)
                self.scheduler.spawn(None, partial(self.inject, fault, victim, seconds))
        self.scheduler.sleep(self.rng.uniform(0, 0.002))

    def inject(self, fault, node, seconds):
        group, scheduler = self.group, self.scheduler
        scheduler.sleep(self.rng.choice((0, self.rng.uniform(0, 0.008))))
        if node not in group.running or node in scheduler.paused:
            return
        if fault == "killed":
            scheduler.kill(node)
            for owner, connection in self.connections:
                if owner is node:
                    connection.close()
            scheduler.sleep(seconds / 2)
            with with_follower_commit():
                self.begin(group.restart(node.name))
        elif fault == "paused":
            group.pause(node)
            scheduler.paused.add(node)
            scheduler.sleep(seconds)
            scheduler.paused.remove(node)
            group.resume(node)
        else:
            for other in group.names:
                if other != node.name:
                    group.cut(other, node)
            scheduler.sleep(seconds)
            group.heal()

    # -- work

    def work(self, node):
        while self.group.now < self.faults_until:
            self.scheduler.sleep(self.rng.uniform(0, 0.4))
            with suppress(coord.Unavailable, coord.OutcomeUnknown, coord.LockLost, coord.Conflict, ConnectionError):
                self.rng.choice(self.jobs)(node)

    def locked(self, node):
        if hold := node.lock("job", fenced=True).acquire(timeout=1.0):
            if len(self.jobs) == 1:  # another thread releases it meanwhile
                self.scheduler.spawn(
                    node,
                    lambda: (self.scheduler.sleep(self.rng.uniform(0, 0.05)), state_of(hold).withdraw_or_release()),
                )
            try:
                self.transact(node, hold)
            finally:
                state_of(hold).withdraw_or_release()

    def transact(self, node, hold=None):
        rng = self.rng
        chosen = rng.sample([*self.shared[:2], rng.choice((self.shared[2], self.own[node.name]))], rng.randint(1, 3))
        attempt = Attempt(f"row/{len(self.attempts)}", chosen, node.transaction(), counts=rng.random() < 0.4)
        self.attempts.append(attempt)
        try:
            with attempt.tx as tx:
                if hold is not None:
                    attempt.token, attempt.saw = hold.token, {one: set(one.rows) for one in self.databases}
                    tx.require(hold)
                for database in chosen:
                    connection = tx.enlist(self.connect(node, database), name=self.name_of(database))
                    connection.rows.add(attempt.key)
                    connection.refuses = rng.random() < 0.03
                tx.put(attempt.key, self.add_one(node, tx) if attempt.counts else 0)
            reported = "committed"
        except coord.TransactionAborted:
            reported = "aborted"
        except coord.HeuristicMixed as error:
            raise Violation(str(error)) from error
        except coord.TransactionInDoubt as error:
            self.seen["in doubt"] += 1
            self.scheduler.sleep(rng.uniform(0, 3))
            reported = node.transactions.resolve(error.id).state
            machine = caller_of(node).loop.engine.machine
            session_is_open = machine.session_opened_at(int(error.id.split("-")[1]))
            require(
                reported != "no longer known" or not session_is_open or attempt.reported,
                f"{error.id} was forgotten before its outcome was reported",
            )
        attempt.reported.add(reported)
        self.seen[reported] += 1

    def add_one(self, node, tx):
        entry = node.config.entry("counter", max_age=math.inf)
        tx.require_revision("counter", entry.revision if entry else coord.ABSENT)
        tx.put("counter", number := entry.value + 1 if entry else 1)
        return number

    def count(self, node):
        if self.rng.random() < 0.5 and (entry := node.config.entry("counter", max_age=math.inf)):
            node.config.compare_and_set("counter", number := entry.value + 1, revision=entry.revision)
        else:
            with node.config.transaction() as tx:
                number = self.add_one(node, tx)
        self.counted.append(number)

    def ask(self, node):
        if known := [attempt for attempt in self.attempts if attempt.tx.id]:
            attempt = self.rng.choice(known[-8:])
            attempt.reported.add(
                self.rng.choice((node.transactions.status, node.transactions.resolve))(attempt.tx.id).state
            )

    # -- checkers

    def check_snapshots(self):
        for node in self.group.running[:1]:
            machine = caller_of(node).loop.engine.machine
            state = read_state(machine.capture().chunks())
            require(
                state.transactions.records == machine.transactions.records,
                "the records differ after restoring a snapshot",
            )
            require(state.locks.pins("job") == machine.locks.pins("job"), "the pins differ after restoring a snapshot")

    def check_branches(self):
        """Stop at a violation that cannot heal, instead of running until `check_final_state`."""
        for attempt in self.attempts:
            key = attempt.key
            if any(key in one.rows for one in attempt.databases):
                whole = all(key in one.rows or {key} in one.prepared.values() for one in attempt.databases)
                require(whole, f"{attempt.tx.id} is only partly committed")
                require("aborted" not in attempt.reported, f"{attempt.tx.id} was reported as {attempt.reported}")

    def leftovers(self, leader):
        """Return the records, prepared branches and decision rows that recovery has yet to remove."""
        ledgers = [ledger for node in self.group.running for ledger in LEDGERS.get(caller_of(node)).values()]
        in_doubt = {id for ledger in ledgers for id in ledger.in_doubt}
        records = caller_of(leader).loop.engine.machine.transactions.records
        found = [f"record {record}" for id, record in records.items() if id not in in_doubt]
        for database in self.databases:
            found += [f"prepared branch {xid}" for xid in database.prepared]
            found += [f"decision row {id}" for id, outcome in database.decisions.items() if outcome == "commit"]
        return found

    def check_final_state(self):
        self.group.wait_converged()
        node = self.group.leader()
        written = dict(node.config.items("row/", linearizable=True))
        leftovers = [*node.transactions.in_doubt(), *self.leftovers(node)]
        require(not leftovers, f"recovery is incomplete: {leftovers}")
        for attempt in self.attempts:
            done = attempt.key in written
            require(
                all((attempt.key in one.rows) == done for one in attempt.databases),
                f"{attempt.tx.id} is only partly committed",
            )
            require(
                ("aborted" if done else "committed") not in attempt.reported,
                f"{attempt.tx.id} was reported as {attempt.reported}",
            )
        numbers = [*filter(None, written.values()), *self.counted]
        require(len(set(numbers)) == len(numbers), f"an update of the counter was lost: {sorted(numbers)}")
        holders = [attempt for attempt in self.attempts if attempt.token]
        for later in holders:
            for earlier in (one for one in holders if one.token < later.token and one.key in written):
                kept = [one for one in earlier.databases if (one, earlier.key) not in self.reappeared]
                fresh = all(earlier.key in later.saw[one] for one in kept)
                require(fresh, f"a holder of the lock did not see the rows of {earlier.tx.id}")
