"""Side calls: a caller's own thread sends a write or a question to the home, and reads the answer.

That spares it two changes of thread, and beside a computing thread each of them waits for the interpreter. The caller
runs no turn, which an exception such as Ctrl-C could leave half done. It only reads the client's state; each of its few
changes is one step, and the loop's thread never waits for it.

Whatever is unusual goes the general way: the caller hands its call to the loop's thread, which sends it again. The
session sees to it that a write is still done only once.

What must not live here: sockets and waiting (`coord.api.side_caller`), the home's part
(`coord.member.clients.side_calls`).
"""

from __future__ import annotations

from typing import Any

from coord.engine.prefixes import PrefixIndex
from coord.engine.proposals import Proposal
from coord.machine import commands, replies
from coord.remote.engine import Remote
from coord.remote.queries import Query
from coord.wire.client_codec import decode_from_home, encode
from coord.wire.client_messages import LATE, SIDE_ENTRY_BYTES_MAX, Answer, Replies, SideAsk, SideSubmit
from coord.wire.frame import BadFrame
from coord.wire.version import active

#: Writes of the config map. The replies to other commands change what only the loop's thread may touch.
_WRITES = frozenset((commands.PUT, commands.DELETE, commands.DELETE_PREFIX, commands.TRANSACTION))
#: Reads of the config map. They may be asked twice, and no news of a lock has to come before their answers.
_READS = frozenset(("get", "count", "range", "revision"))


def home_for(remote: Remote, call: Proposal | Query) -> str | None:
    """The address of the home, if this may be a side call now."""
    if remote.failure is not None or remote.own.leaving or not active("side calls", remote.connection.protocol):
        return None
    if isinstance(call, Query):
        fits = call.arguments[0] in _READS
    else:
        # The oldest open command overtakes no other.
        is_plain = call.kind in _WRITES and len(call.entry) <= SIDE_ENTRY_BYTES_MAX
        fits = is_plain and remote.session_open and remote.numbering.is_oldest(call)
    # The loop's thread is woken for a watch's changes anyway, and no call may run ahead of them.
    return remote.connection.address if fits and not _is_watched(call, remote.subscriptions.watched) else None


def _is_watched(call: Proposal | Query, watched: PrefixIndex[int]) -> bool:
    if isinstance(call, Proposal):
        return watched.is_written_by(call)
    question, arguments = call.arguments
    if question == "get":
        return bool(watched.matching(arguments[0]))
    return watched.overlaps(arguments[0] if arguments else "")


def frame_of(remote: Remote, call: Proposal | Query, now: float) -> bytes:
    """What to send. From here on a write may have happened."""
    if isinstance(call, Query):
        call.number = next(remote.queries.numbers)
        ask = call.message(now)
        asked = ask.number, ask.question, ask.arguments, ask.linearizable, ask.min_index, ask.patience
        return encode(remote.identity, "", SideAsk(*asked, remote.numbering.session))
    call.may_be_sent()
    remote.side_writes[call] = now
    return encode(remote.identity, "", SideSubmit(call.session, call.entry))


def answer_in(remote: Remote, call: Proposal | Query, frame: bytes) -> Any:
    """The reply to the write, or the `Answer` to the question, which is over then. None: go the general way."""
    try:
        message = decode_from_home(frame, remote.identity).message
    except BadFrame:
        return None
    if isinstance(call, Proposal):
        return _settle(remote, call, message) if type(message) is Replies else None
    if type(message) is not Answer or message.number != call.number or message.status == LATE:
        return None
    remote.seen.raise_to(message.index)
    return message


def needs_sending(remote: Remote, proposal: Proposal) -> bool:
    """Whether the caller has to give the loop's thread a write without an answer. False:
    that thread has taken it over by itself."""
    return not proposal.sent or remote.take_back(proposal)


def _settle(remote: Remote, proposal: Proposal, message: Replies) -> replies.Reply | None:
    reply = dict(message.replies).get(proposal.sequence)
    if reply is None or message.session != proposal.session:
        return None
    # Other replies tell of the session or of a hold, or lack a value that has to be fetched.
    if reply[0] != replies.OK and (reply[0] != replies.CONFLICT or replies.lacks_value(reply)):
        return None
    remote.seen.raise_to(message.index)
    if remote.replied is not None:
        remote.replied(proposal, reply)
    if remote.take_back(proposal):
        remote.numbering.end_oldest(proposal)
        remote.counters.write_answered()
    return reply
