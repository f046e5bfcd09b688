"""Makes inline calls. The caller's thread borrows a dedicated connection, sends the request itself, and waits.

`coord._client.remote.inline_calls` decides which calls are eligible and applies their responses.
"""

from __future__ import annotations

import threading
from functools import partial
from typing import Any

from coord._client.lock_request import NEW, Done, LockRequest
from coord._client.loop import Loop
from coord._client.proposals import Proposal
from coord._client.remote import inline_calls
from coord._client.remote.engine import Remote
from coord._client.remote.queries import Query
from coord._platform.gil import lower_switch_interval, restore_switch_interval
from coord.transports.dialer import Dialer

#: The maximum inline wait in seconds. During it, the caller cannot notice that its client stopped or switched members.
MAX_WAIT_SECONDS = 0.1


def send_acquire(loop: Loop, request: LockRequest, deadline: float) -> None:
    """Send a lock request, inline if possible. The outcome goes to `request.notify`, perhaps before this returns.

    The caller must abandon the request after any exception.
    """
    remote = loop.engine
    requests = remote.requests
    # A TTL needs a timer on the loop's thread.
    if type(remote) is Remote and request.own_lease is None and not loop.has_posted_calls and remote.is_settled:
        lease = remote.own.lease
        requests.begin(request, loop.clock())
        if proposal := loop.begin(request.make, (), partial(requests.answered, request), 0.0):
            if answer := inline_write(loop, proposal, deadline):
                index, reply = answer
                can_wait = requests.answer_early(request, reply, loop.clock())
                loop.defer(partial(remote.settle_inline, proposal, index, reply, request.shared))
                # The loop may already have handled a later event without knowing about this request.
                if not can_wait or lease.ended or remote.machine.updates_index >= index:
                    loop.wake()
            return
        request.state = NEW
    loop.post(partial(requests.acquire, request))


def send_release(loop: Loop, request: LockRequest, done: Done, deadline: float) -> bool:
    """Release a lock. Return True if an inline call has done so. Otherwise, the loop calls `done` with the result."""
    remote = loop.engine
    requests = remote.requests
    if type(remote) is Remote and not loop.has_posted_calls and remote.is_settled:
        arguments = (request.name, request.id, request.token, "")
        try:
            requests.record_hold_end(request, loop.clock())
            if proposal := loop.begin(request.make_release, arguments, partial(requests.released, request), 0.0):
                loop.defer(partial(requests.expect_release, request, done))
                if answer := inline_write(loop, proposal, deadline):
                    index, reply = answer
                    loop.defer(partial(remote.settle_inline, proposal, index, reply, request.shared))
                return bool(answer)
        except BaseException:
            loop.post(partial(requests.resume_release, request))
            raise
    loop.post(partial(requests.release, request, done))
    return False


def inline_write(loop: Loop, proposal: Proposal, deadline: float) -> Any:
    """Send a new write from the caller's thread, and return the reply.

    Returns None if the background loop has taken over the write, in which case the loop calls `proposal.done`.
    """
    remote: Any = loop.engine
    reply = inline_call(loop, proposal, deadline)
    if reply is None and inline_calls.needs_sending(remote, proposal):
        loop.send(proposal)
    elif remote.numbering.needs_advance:
        loop.post(remote.numbering.advance)
    return reply


def inline_call(loop: Loop, call: Proposal | Query, deadline: float) -> Any:
    """Send a write or query from the caller's thread, and return the response.

    Blocks for at most `MAX_WAIT_SECONDS` seconds, and always returns before `deadline`.

    Returns None if the call must take the general path, possibly after it was already sent.
    """
    dialer, now = loop.transport, loop.clock()
    remote: Any = loop.engine
    if not isinstance(dialer, Dialer) or deadline - now <= MAX_WAIT_SECONDS:
        return None
    member = inline_calls.address_for(remote, call)
    if member is None or (connection := dialer.borrow_inline_connection(member)) is None:
        return None
    thread = threading.get_ident()
    try:
        lower_switch_interval(thread)
        frame = connection.exchange(inline_calls.frame_of(remote, call, now), MAX_WAIT_SECONDS)
    finally:
        restore_switch_interval(thread)
    if frame is None:
        return None
    dialer.inline_pool.put_back(connection)
    return inline_calls.answer_in(remote, call, frame)
