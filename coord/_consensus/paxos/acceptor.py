"""The Paxos acceptor for all registers on one member.

A missing key is treated as promised up to a ballot counter called the *floor*. Dropping a tombstone raises the floor
above its ballots and its version, so a delayed message cannot resurrect the key, and proposers need not be notified.
"""

from coord._consensus.machine.key_index import KeyIndex
from coord._consensus.machine.limits import RECORD_OVERHEAD_BYTES
from coord._consensus.paxos import fields, synod
from coord._consensus.paxos.context import CELL, DROPPED, PROMISED, PaxosContext, Row
from coord._consensus.paxos.expiring import expires
from coord._consensus.paxos.messages import ACCEPTED, KEYS, PROMISE, REFUSED, VALUE, Message
from coord._consensus.paxos.synod import EMPTY, ZERO, Cell, ballot_of, parts_of

#: Flags for the limits that an acceptor has reached.
NO_KEYS, NO_BYTES = 1, 2
#: Maximum keys and value bytes in one page of a scan. A rescan rewrites a whole page at once.
_PAGE_KEYS, _PAGE_BYTES = 100, 256 << 10


class Acceptor:
    def __init__(self, context: PaxosContext, max_keys: int, max_bytes: int) -> None:
        self._context, self._max_keys, self._max_bytes = context, max_keys, max_bytes
        self.floor = 0
        #: Keys whose value has changed, and has or had a ttl. `coord._member.decision_expiry` empties it.
        self.changed_ttls: dict[str, None] = {}
        self.clear()

    def clear(self) -> None:
        self.cells: dict[str, Cell] = {}
        #: The keys without a value, least recently updated first.
        self.tombstones: dict[str, None] = {}
        #: Total size of the keys that have a value.
        self.bytes = 0
        self._index = KeyIndex()

    @property
    def count(self) -> int:
        """The number of keys that have a value."""
        return len(self.cells) - len(self.tombstones)

    def cell(self, key: str) -> Cell:
        return self.cells.get(key) or (ballot_of(self.floor, 0, 0), ZERO, b"", 0, b"")

    def on_prepare(self, sender: int, message: Message) -> None:
        _, id, key, ballot = message
        cell = self.cell(key)
        after = synod.promise(cell, ballot)
        if after is None:
            self._context.send(sender, (REFUSED, id, key, cell[fields.CELL_PROMISED]))
            return
        if after[fields.CELL_PROMISED] != cell[fields.CELL_PROMISED]:
            self._change((PROMISED, key, ballot))
        self._context.reply(sender, (PROMISE, id, key, *cell[1:], self.floor, self._full()))

    def on_accept(self, sender: int, message: Message) -> None:
        key, context = message[fields.KEY], self._context
        cell = self.cell(key)
        after = synod.accept(cell, message[fields.BALLOT :])
        if after is None:
            context.send(sender, (REFUSED, message[fields.ID], key, cell[fields.CELL_PROMISED]))
            return
        if after is not cell:
            self._keep(key, after)
            context.rows.append((CELL, key, *after))
        context.reply(sender, (ACCEPTED, message[fields.ID], key, self._full()))

    def on_read(self, sender: int, message: Message) -> None:
        _, id, key = message
        self._context.reply(sender, (VALUE, id, key, *self.cell(key)[1:4]))

    def on_scan(self, sender: int, message: Message) -> None:
        _, id, prefix, after, floor = message
        if floor > self.floor:
            self._change((DROPPED, "", floor))
        keys, rest = self._index.after(after, prefix, _PAGE_KEYS)
        rows, size = [], 0
        for key in keys[:_PAGE_KEYS]:
            cell = self.cells[key]
            rows.append((key, cell[fields.CELL_ACCEPTED], bool(cell[fields.CELL_VALUE])))
            size += len(cell[fields.CELL_VALUE])
            if size >= _PAGE_BYTES:
                break
        self._context.reply(sender, (KEYS, id, tuple(rows), len(rows) < len(keys) + rest, self.floor))

    def on_drop(self, sender: int, message: Message) -> None:
        _, key, ballot = message
        cell = self.cells.get(key)
        if cell is not None and cell[fields.CELL_ACCEPTED] == ballot and not cell[fields.CELL_VALUE]:
            self._change((DROPPED, key, max(parts_of(cell[fields.CELL_PROMISED])[0], cell[fields.CELL_VERSION]) + 1))

    def apply(self, row: Row) -> None:
        """Apply a row, either when it is written or when it is read back from disk."""
        key = row[1]
        if row[0] == CELL:
            self._keep(key, row[2:])
        elif row[0] == PROMISED:
            self._keep(key, (row[2], *self.cells.get(key, EMPTY)[1:]))
        else:
            self.floor = max(self.floor, row[2])
            if key in self.tombstones:
                del self.cells[key], self.tombstones[key]
                self._index.discard(key)

    def _change(self, row: Row) -> None:
        self.apply(row)
        self._context.rows.append(row)

    def _keep(self, key: str, cell: Cell) -> None:
        before = self.cells.get(key)
        self.cells[key] = cell
        old = b"" if before is None else before[fields.CELL_VALUE]
        if (expires(cell[fields.CELL_VALUE]) or expires(old)) and cell[fields.CELL_VALUE] != old:
            self.changed_ttls[key] = None
        if before is None:
            self._index.add(key)
        elif before[fields.CELL_VALUE]:
            self.bytes -= RECORD_OVERHEAD_BYTES + len(key) + len(before[fields.CELL_VALUE])
        else:
            del self.tombstones[key]
        if cell[fields.CELL_VALUE]:
            self.bytes += RECORD_OVERHEAD_BYTES + len(key) + len(cell[fields.CELL_VALUE])
        else:
            self.tombstones[key] = None

    def _full(self) -> int:
        return NO_KEYS * (self.count >= self._max_keys) | NO_BYTES * (self.bytes >= self._max_bytes)
