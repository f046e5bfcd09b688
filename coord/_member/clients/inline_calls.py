"""Member-side state for inline calls, which a client sends directly from the calling thread.

The response is sent over the connection that the request arrived on. In all other respects, an inline call is handled
like any other command or query. The client's side is in `coord._client.remote.inline_calls`.
"""

from typing import NamedTuple

from coord._consensus.machine import command_checks, commands, fields, replies
from coord._consensus.raft.batch import ENTRY_OVERHEAD_BYTES
from coord._consensus.wire.client_messages import (
    GONE,
    HELD,
    QUERY,
    Busy,
    ClientMessage,
    LockRow,
    QueryResponse,
    Replies,
)


class PendingInlineCall(NamedTuple):
    """A pending inline call, which is either a command or a query."""

    route: bytes
    #: The command's sequence number, or None for a query.
    sequence: int | None = None
    #: The query's number, or None for a command.
    number: int | None = None
    #: The command's log entry.
    entry: bytes = b""

    def implies(self, outcomes: list[tuple[int, replies.Reply]], row: LockRow) -> bool:
        """Return whether this call's reply is among `outcomes`, and makes the lock update `row` unnecessary."""
        reply = dict(outcomes).get(self.sequence or -1)
        if reply is None:
            return False
        if reply[0] == replies.GRANTED:
            return row[:4] == (self.sequence, HELD, *reply[1:])
        if reply[0] != replies.OK or row[1] != GONE:
            return False
        command = command_checks.unpack(self.entry[ENTRY_OVERHEAD_BYTES:])
        return command[0] == commands.RELEASE and command[fields.REQUEST :][:1] == row[:1]

    def is_answered_by(self, message: ClientMessage) -> bool:
        if type(message) is Replies:
            return self.sequence in dict(message.replies)
        if type(message) is Busy:
            return message.what == QUERY and message.number == self.number
        return type(message) is QueryResponse and message.number == self.number
