"""Makes side calls on the caller's thread: it takes the side connection, sends, and waits.

What must not live here: which calls may go this way, and what their answers change (`coord.remote.side_calls`).
"""

from __future__ import annotations

import threading
from typing import Any

from coord.engine.loop import Loop
from coord.engine.proposals import Proposal
from coord.remote import side_calls
from coord.remote.queries import Query
from coord.system.interpreter import hurry, relax
from coord.transports.dialer import Dialer

#: Seconds that a caller waits by itself. Meanwhile it does not learn that its client has stopped or found another home.
PATIENCE = 0.1


def side_write(loop: Loop, proposal: Proposal, deadline: float) -> Any:
    """The reply to a write that was just begun; None: the loop's thread has it, and will call its `done`."""
    remote: Any = loop.engine
    reply = side_call(loop, proposal, deadline)
    if reply is None and side_calls.needs_sending(remote, proposal):
        loop.send(proposal)
    elif remote.numbering.lags:
        loop.post(remote.numbering.advance)
    return reply


def side_call(loop: Loop, call: Proposal | Query, deadline: float) -> Any:
    """The answer to a write or a question; None if it has to go the general way, perhaps after it was sent.
    Blocks for `PATIENCE` at most, and not until `deadline`."""
    dialer, now = loop.transport, loop.clock()
    remote: Any = loop.engine
    if not isinstance(dialer, Dialer) or deadline - now <= PATIENCE:
        return None
    home = side_calls.home_for(remote, call)
    if home is None or (connection := dialer.take_side(home)) is None:
        return None
    thread = threading.get_ident()
    try:
        hurry(thread)
        frame = connection.exchange(side_calls.frame_of(remote, call, now), PATIENCE)
    finally:
        relax(thread)
    if frame is None:
        return None
    dialer.side.put_back(connection)
    return side_calls.answer_in(remote, call, frame)
