"""A database in memory that can take part in a two-phase or three-phase commit."""


class Store:
    """The rows, and the prepared transactions."""

    def __init__(self):
        self.prepared, self.rows, self.fails_to_commit = {}, [], False


class Connection:
    """A `coord.Participant` for a `Store`."""

    guarantee = "recoverable"

    def __init__(self, store):
        self._store, self._xid, self.written = store, None, []

    def identity(self):
        return "memory"

    def tpc_begin(self, xid):
        self._xid = xid

    def tpc_prepare(self):
        self._store.prepared[self._xid] = self.written

    def tpc_commit(self, xid=None):
        if self._store.fails_to_commit:
            raise OSError("the database is down")
        self._store.rows += self._store.prepared.pop(xid or self._xid, [] if xid else self.written)

    def tpc_rollback(self, xid=None):
        self._store.prepared.pop(xid or self._xid, None)

    def tpc_recover(self):
        return list(self._store.prepared)

    def release(self, committed):
        pass

    def close(self):
        pass
