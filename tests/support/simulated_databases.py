"""In-memory databases. They call `step` before and after each operation, and it may wait, raise or never return."""

import sqlite3
from contextlib import closing

import coord
from coord._extensions.transactions.participants.decision_table import CREATE, DecisionTable


class Database:
    def __init__(self, name, identity, markable):
        self.name, self.identity, self.markable = name, identity, markable
        self.rows, self.prepared = set(), {}
        self.decisions = {"identity": identity}
        #: Rows of the decision table that an open transaction has written, and its connection.
        self.locked = {}
        #: (xid, rows) of the prepared branches that were committed, oldest first.
        self.commits = []
        #: If set, connections to this database have the method `prepared_ages`.
        self.clock = None
        self.prepared_at = {}

    def connect(self, step=lambda connection: None):
        return (Marking if self.markable else Timed if self.clock else Preparing)(self, step)

    def fail_over(self, count=1):
        """Lose the last commits, so that their branches are prepared again. Returns their rows."""
        self.commits, lost = self.commits[:-count], dict(self.commits[-count:])
        self.prepared |= lost
        rows = set().union(*lost.values())
        self.rows -= rows
        return rows


class Preparing:
    guarantee = "recoverable"

    def __init__(self, database, step):
        self.database, self._step = database, step
        self.rows, self.xid, self.closed = set(), None, False
        #: If set, a deferred constraint fails at the prepare or the commit.
        self.refuses = False

    def step(self):
        if not self.closed:
            self._step(self)
        if self.closed:
            raise ConnectionError("the connection is lost")

    def close(self):
        self.closed = True
        self.release(False)

    def identity(self):
        return self.database.identity

    def tpc_begin(self, xid):
        self.xid = xid

    def tpc_prepare(self):
        self.step()
        rows, self.rows = self.rows, set()
        if self.refuses:
            raise coord.TransactionAborted("a constraint fails")
        self.database.prepared[self.xid] = rows
        if self.database.clock:
            self.database.prepared_at[self.xid] = self.database.clock()
        self.step()

    def tpc_commit(self, xid=None):
        self.step()
        xid = xid or self.xid
        if xid in self.database.prepared:
            self.database.commits.append((xid, self.database.prepared[xid]))
        self.database.rows |= self.database.prepared.pop(xid, self.rows)
        self.step()

    def tpc_rollback(self, xid=None):
        self.step()
        self.database.prepared.pop(xid or self.xid, None)
        self.release(False)
        self.step()

    def tpc_recover(self):
        found = list(self.database.prepared)
        self.step()
        return found

    def release(self, committed):
        self.rows = set()
        self.database.locked = {id: by for id, by in self.database.locked.items() if by is not self}


class Timed(Preparing):
    def prepared_ages(self):
        return {xid: self.database.clock() - self.database.prepared_at[xid] for xid in self.database.prepared}


class Marking(DecisionTable, Preparing):
    """Runs the product's SQL, and locks single rows, as PostgreSQL does."""

    def identity(self):
        return self._identify()

    def tpc_prepare(self):
        self.step()

    def tpc_commit(self, xid=None):
        self.step()
        if self.refuses:
            raise coord.TransactionAborted("a constraint fails")
        self.database.rows |= self.rows
        self.database.decisions |= {id: "commit" for id, by in self.database.locked.items() if by is self}
        self.release(True)
        self.step()

    def _run(self, sql, parameters):
        self.step()
        with closing(sqlite3.connect(":memory:")) as copy:
            copy.execute(CREATE)
            copy.executemany("INSERT INTO coord_decisions VALUES (?, ?)", self.database.decisions.items())
            return copy.execute(sql, parameters).fetchall(), dict(copy.execute("SELECT * FROM coord_decisions"))

    def _read(self, sql, *parameters):
        return [row[0] for row in self._run(sql, parameters)[0]]

    def _write(self, sql, *parameters):
        after = self._run(sql, parameters)[1]
        if after.keys() & self.database.locked.keys():
            raise TimeoutError("the row is locked")
        self.database.decisions = after
        self.step()

    def _change(self, sql, *parameters):
        new = self._run(sql, parameters)[1].keys() - self.database.decisions.keys()
        self.database.locked |= dict.fromkeys(new, self)
        return len(new)
