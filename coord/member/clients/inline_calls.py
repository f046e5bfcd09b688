"""Member-side state for inline calls, which a client sends directly from the calling thread.

The response is sent over the connection that the request arrived on. In all other respects, an inline call is handled
like any other command or query. The client's side is in `coord.remote.inline_calls`.
"""

from __future__ import annotations

from typing import NamedTuple

from coord.wire.client_messages import QUERY, Busy, ClientMessage, QueryResponse, Replies


class PendingInlineCall(NamedTuple):
    """A pending inline call, which is either a command or a query."""

    route: bytes
    #: The command's sequence number, or None for a query.
    sequence: int | None = None
    #: The query's number, or None for a command.
    number: int | None = None

    def is_answered_by(self, message: ClientMessage) -> bool:
        if type(message) is Replies:
            return any(sequence == self.sequence for sequence, _ in message.replies)
        if type(message) is Busy:
            return message.what == QUERY and message.number == self.number
        return type(message) is QueryResponse and message.number == self.number
