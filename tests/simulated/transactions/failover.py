"""Extends `CommitSimulation` with databases that lose acknowledged commits in a failover, and one with two names.

With odd seeds the group evicts commits after a second, so that some branches reappear too late and must be reported.
"""

from contextlib import nullcontext
from functools import partial
from unittest.mock import patch

from coord._consensus.machine import outcomes
from coord._consensus.machine.cluster_clock import NANOSECONDS
from simulated.transactions.simulation import CommitSimulation, require

SECOND_NAME = "post"


class FailoverSimulation(CommitSimulation):
    def __init__(self, seed, short=False):
        super().__init__(seed, short)
        self.evicts = seed % 2
        self.stock, self.bills, self.mail = self.shared
        self.stock.clock = lambda: self.group.now  # `bills` has no prepared_ages()

    def run(self):
        self.scheduler.spawn(None, self.fail_over)
        small = patch.multiple(outcomes, RETENTION=NANOSECONDS, BLOCK_NUMBERS=2, ENDED_MAX=2)
        with small if self.evicts else nullcontext():
            return super().run()

    def begin(self, node):
        super().begin(node)
        node.transactions.register(SECOND_NAME, connect=partial(self.connect, node, self.mail, 0.1))

    def name_of(self, database):
        return self.rng.choice((database.name, SECOND_NAME)) if database is self.mail else database.name

    def step(self, node, share, connection):
        """Often lose a connection once `mail` has committed, so that recovery under both names meets its row."""
        if connection.xid and connection.xid.gtrid in self.mail.decisions and self.rng.random() < 0.3:
            connection.close()
        super().step(node, share, connection)

    def fail_over(self):
        while self.group.now < self.faults_until:
            self.scheduler.sleep(self.rng.uniform(1, 4))
            database = self.rng.choice((self.stock, self.bills))
            for _, connection in self.connections:
                if connection.database is database:
                    connection.close()
            lost = database.fail_over(self.rng.randint(1, 6))
            self.seen["reappeared"] += len(lost)
            self.reappeared |= {(database, key) for key in lost}

    def check_final_state(self):
        """First finish the reported branches by hand, as an operator who compares the data would."""
        node = self.group.leader()
        written = dict(node.config.items("row/", linearizable=True))
        reported = {status.id for status in node.transactions.in_doubt() if status.state == "in doubt"}
        require(self.evicts or not reported, f"reported as in doubt although no commit was evicted: {reported}")
        for database in self.databases:
            for xid in [xid for xid in database.prepared if xid.gtrid in reported]:
                database.rows |= database.prepared.pop(xid) & written.keys()
                self.seen["reported"] += 1
        if reported:
            self.group.run(3.0)
        super().check_final_state()
