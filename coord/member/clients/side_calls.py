"""A home's part of side calls: the answer to one goes back over the connection that it came by.

What must not live here: taking commands and answering questions, which is the same as for any other
(`coord.member.clients.service`); the client's part (`coord.remote.side_calls`).
"""

from __future__ import annotations

from typing import NamedTuple

from coord.wire.client_messages import ASK, Answer, Busy, ClientMessage, Replies


class SideCall(NamedTuple):
    """One that has no answer yet: a command, or a question."""

    route: bytes
    #: Of the command; None for a question.
    sequence: int | None = None
    #: Of the question; None for a command.
    number: int | None = None

    def is_answered_by(self, message: ClientMessage) -> bool:
        if type(message) is Replies:
            return any(sequence == self.sequence for sequence, _ in message.replies)
        if type(message) is Busy:
            return message.what == ASK and message.number == self.number
        return type(message) is Answer and message.number == self.number
