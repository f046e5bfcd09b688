"""The messages exchanged between a client and the member that it is attached to. They are plain data classes.

Any message can be lost, duplicated or reordered, and both sides must tolerate that:

- A connection starts with Hello, which the member answers with Welcome. The member answers any other message on an
  unknown connection with Busy("frame", 0, "hello"). The client must then send Hello and resend its pending messages.
- Commands: Submit and Taken work like Propose and ProposeResponse between a follower and its leader. Entries are
  accepted in order, without gaps, and are resent until accepted. The member pushes Replies once it has applied a
  command. The client requests a missing reply, or any other missed update, with Attach, which is idempotent.
- Lock updates: the member pushes LockUpdate. The client detects a lost update from `after` in the next update, or from
  `Renewed.last_update`, and then fetches the current state with Attach.
- Queries: the client resends an unanswered QueryRequest with the same number.
- Inline calls: InlineSubmit and InlineQueryRequest use a second connection, which needs no Hello, and are answered on
  it. After Busy or a timeout, the client resends the request as Submit or QueryRequest.
- Watches: each WatchUpdate has a start and an end position. The client accepts it only if it starts at the client's
  current position, and acknowledges its new position with WatchAck. The member continues from that position, and
  rewinds to it if no further WatchAck arrives.

A member can therefore lose all of its state for a client. To move to another member, the client sends Hello and Attach,
starts a new stream, and restarts its watches from their current positions.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from coord._consensus.machine import replies
from coord._consensus.machine.commands import WINDOW
from coord._consensus.wire.frame import group_hash as group_hash

#: The number of digits of the instance in a client's owner string ("worker~0a1b2c3d"). A client's frames use this
#: string as the sender's name. Their incarnation is a random number chosen at startup, which lets a member recognize
#: the client on a new connection.
INSTANCE_DIGITS = 8
#: The longest name of a client, in bytes: the header has room for 63, including "~" and the instance's digits.
CLIENT_NAME_BYTES_MAX = 63 - 1 - INSTANCE_DIGITS

#: The maximum number of rows in one message, whether replies, keys, locks, members or sequence numbers.
ROWS_MAX = WINDOW
#: No more rows are added to a message of this size. The last row can exceed it, up to `max_frame_bytes` per frame.
PAGE_BYTES = 128 << 10
#: The most names in a "lock_batch" query, so that even the longest ones fit into a client's message.
BATCH_NAMES_MAX = 200
#: Separates those names. UTF-8 never contains this byte.
NAME_SEPARATOR = b"\xff"
#: The longest entry of an InlineSubmit.
INLINE_ENTRY_BYTES_MAX = 16 << 10
#: The longest `Declined.reason`, and the most `Declined.addresses`.
REASON_BYTES_MAX, REFERRALS_MAX = 4096, 32
#: The most watches and observations of one client.
WATCHES_MAX = 1024
#: The maximum query timeout (`QueryRequest.timeout_ms`), in milliseconds.
QUERY_TIMEOUT_MS_MAX = 600_000
#: A QueryRequest for "revision" with a number above this is a ping. Its `min_index` is the revision in the last answer
#: to one.
PINGS = 1 << 62
#: A HolderUpdate with a number above this requests a receipt, which is an Unwatch with the same number. Clients of
#: every release respond like that to an unknown subscription, so it needs no protocol version.
RECEIPTS = 1 << 62

#: The only valid value of `Hello.wants`.
CLIENT = "client"
#: `Welcome.state`. ATTACHED: the client is attached. FULL: this member has reached its client limit, so try another.
#: OTHER_GROUP: this member belongs to a different group, identified by `group_hash`.
ATTACHED, FULL, OTHER_GROUP = "client", "full", "other"
WELCOMES = (ATTACHED, FULL, OTHER_GROUP)

#: `AttachResponse.state`. OVER: the session is not open as of `index`; if it ever was, it has ended.
OPEN, OVER = "open", "over"
#: State of a request in a lock row. CACHED: held, and reusable until a recall makes it HELD again. Only a client that
#: has cached the hold receives that state.
HELD, CACHED, WAITING, GONE = "held", "cached", "waiting", "gone"
#: Held, but the client must release it.
REVOKED = "revoked"

#: `QueryResponse.status`. LATE: the query timed out. COMPACTED: the state at that revision is no longer available, so
#: start again without a revision. NOT_LEADER: only the leader can do that; `value` is its name, or "" if unknown.
#: REFUSED: `value` is the reason. UNSUPPORTED: this member's release does not support the query. DENIED: this client
#: lacks permission; `value` describes the denied action.
OK, LATE, COMPACTED, NOT_LEADER, REFUSED, UNSUPPORTED = "ok", "late", "compacted", "leader", "refused", "unsupported"
DENIED = "denied"
STATUSES = (OK, LATE, COMPACTED, NOT_LEADER, REFUSED, UNSUPPORTED, DENIED)

#: Values of `Busy.what`. `Busy.number` is 0 for FRAME, the stream for SUBMIT, the number of the QueryRequest for QUERY,
#: and the number of the WatchRequest or Observe for WATCH.
FRAME, SUBMIT, QUERY, WATCH = "frame", "submit", "ask", "watch"
#: `Busy.reason`. HELLO: the member does not know this client, which must send Hello. CLIENTS: too many clients, so try
#: another member. WINDOW_FULL: this client has too much in flight. BYTES: all clients together do. QUERIES, WATCHES:
#: this client has too many concurrent queries or watches. FORBIDDEN: the message or watch is not permitted.
HELLO, CLIENTS, WINDOW_FULL, BYTES, QUERIES, WATCHES, FORBIDDEN = (
    *("hello", "clients", "window", "bytes"),
    *("questions", "watches", "forbidden"),
)
REASONS = (HELLO, CLIENTS, WINDOW_FULL, BYTES, QUERIES, WATCHES, FORBIDDEN)
#: A number that no query has. A `Busy` for it announces that the member is about to restart. The client then sends no
#: more queries that cannot be retried, and confirms that with a query of this number.
DRAIN = 0
#: The option that sets the limit, for each reason that has a configurable limit.
LIMITS = {BYTES: "max_clients_bytes", QUERIES: "max_client_questions"}

#: (request, state, token, slot, shared): the status of a lock request. `request` is the sequence number of the acquire
#: command. The token and slot are 0 unless the lock is held. A downgrade changes the token.
LockRow = tuple[int, str, int, int, bool]
#: (key, value, revision, created, version, session, expires_at), as in `coord._consensus.machine.records.KeyRecord`. A
#: key that was deleted at `revision` is (key, None, revision, 0, 0, 0, 0).
KeyRow = tuple[str, "bytes | None", int, int, int, int, int]
#: (revision, key, reset): a watch's position. If `key` is "", all changes up to `revision` were delivered. Otherwise
#: all earlier revisions were delivered, plus the changes of `revision` up to `key` in key order. With `reset`, the
#: watch is receiving the existing keys at that revision instead of changes, and has received them up to `key`.
WatchPosition = tuple[int, str, bool]
#: The query that opens a notice connection, and the prefix of the queries whose answers the notices cover.
NOTICES = "notices"
TRACKED = "tracked_"


def owner_of(name: str, instance: int) -> str:
    """Return the session owner string for the client `name`: the name, "~" and the 32-bit instance."""
    return f"{name}~{instance:0{INSTANCE_DIGITS}x}"


# ---------------------------------------------------------------------------------------------------------------------
# From a client.


@dataclass(slots=True)
class Hello:
    """The first message on each connection. It is idempotent."""

    #: Hash of the group's name: see `coord._consensus.wire.frame.group_hash`.
    group_hash: int
    #: CLIENT.
    wants: str


@dataclass(slots=True)
class Bye:
    """Asks the member to discard its state for this client.

    A client sends this message when it stops or switches to another member. The client's session does not end.
    """


@dataclass(slots=True)
class Alive:
    """Identifies the client's process (see `ProcessIdentity`). A member on the same system ends the
    client's session as soon as that process dies. Sent once per connection, and not answered."""

    host: str
    pid: int
    started: int


@dataclass(slots=True)
class Submit:
    """Commands to append to the log. `stream` is a random ID, and `number` is the first entry's position in the stream.

    The client starts a new stream with all unanswered commands on each new connection, with each new session, and
    whenever `Taken.expected` decreases.
    """

    stream: int
    number: int
    #: Entries from `coord._consensus.raft.batch.encode_entry`: either the attached session's commands in sequence
    #: order, or the command that opens the session.
    entries: list[bytes] = field(default_factory=list)


@dataclass(slots=True)
class Attach:
    """Requests the status of the client's `session`, and subscribes to its updates.

    The member answers with AttachResponse once it has applied `applied_index`, the highest log index that the client
    has seen. A client has one session, so each Attach replaces the previous one. The client resends it to recover lost
    updates.
    """

    session: int
    applied_index: int
    #: The sequence numbers whose cached replies the client needs. At most ROWS_MAX.
    unanswered: list[int] = field(default_factory=list)


@dataclass(slots=True)
class Renew:
    """A request to renew `session`.

    The member answers with `Renewed` if the leader acknowledges the renewal, or with `AttachResponse` if it knows that
    the session has ended. Otherwise there is no answer.
    """

    session: int
    #: A counter that the answer echoes. The lease starts at the time when that renewal was sent.
    number: int


@dataclass(slots=True)
class QueryRequest:
    """A query that the attached member answers from its replica, once it has applied the log up to `min_index`.

    With `linearizable`, the replica must also include everything that was committed when the query arrived. The client
    chooses `number`, and the answer echoes it.

    The queries, their arguments and `QueryResponse.value` are listed below. Times are in nanoseconds.

    - "revision" (): (the config map's revision, age of this copy).
    - "get" (key): a KeyRow, or None.
    - "range" (prefix, after, revision, values): (revision, number of rows that are left at most, rows). One page of the
      keys with the prefix that sort after `after`, as of `revision`. Revision 0 means the current revision, which the
      answer returns for use with the next page. COMPACTED if the revision is too old. Without `values`, every value is
      b"".
    - "notices" (): None. Sent inline, on a new connection. Each later frame on that connection is a key or a prefix in
      UTF-8.
    - "tracked_get" and "tracked_range": like "get" and "range", and the next change of the answer causes a notice.
    - "job_records" (prefix, selection, after): (whether there are more, rows). One page of a selection from
      `coord._consensus.machine.job_selection`.
    - "count" (prefix): the number of keys with the prefix.
    - "count_except" ("", prefix): the number of keys without the prefix.
    - "destination" (): the group's new address if a move is complete, or else "". Sent only to a member whose `Welcome`
      has the setting "handed_over".
    - "lock" (name): (cluster time, whether the group can grant anything yet, permits or 0, holders, queue, delays,
      pins, length of the queue), followed by the (session, request) of each cached hold. At most ROWS_MAX of each.
      Holders have the fields of `coord._consensus.machine.lock_table.HoldRecord`, those in the queue the fields of
      `Waiting`, all with b"" as `value` unless that names a `coord` command. Delays are (slot, not before, not before
      for shared requests, owner).
    - "lock_batch" (names in UTF-8, joined by NAME_SEPARATOR): the answers to "lock" for as many of the first names as
      fit into a page, but at least one.
    - "locks" (prefix, after): (names, whether there are more). In order, from the first above `after` on.
    - "sessions" (after): a page of `SessionRow`s as JSON, in order, whose ids are above `after`.
    - "leader" (lock): the holder of an election's lock: (owner, token, value, for how long it has held it), or None.
    - "hold" (lock, session, request, token, shared): whether exactly this hold exists.
    - "pins" (lock), "stem" (session), "transaction" (id), "transactions" (after): as in `_client.view`.
    - "decided" (id): None, once that transaction is no longer an intent.
    - "register" (ticket, kind, key, value, number): the result of that `RegisterCall`.
    - "outcome" (ticket): the result of an earlier register write.
    - "status" (): (name, role, term, leader, commit index, applied index, last index, first index, state hash, whether
      there is a quorum, age of this copy, clients). Strings, numbers, a bool; an unknown leader is "".
    - "members" (): rows of (name, address, voter, alive, match index, lag, time since the last contact or -1,
      incarnation), as this member sees them.
    - "history" (): rows of (how long ago or -1, term, leader, reason): see `coord.LeaderChange`; oldest first.
    - "report" (): the contents of the dashboard, as JSON: see `coord._member.report`.
    - "health" (): `coord._reporting.group_facts.GroupFacts`, as JSON.
    - "probe_links" (): None. The members check their links, and "health" then shows the results.
    - "readiness" (): why the member of a `coord.open` host is not ready, or "".
    - "confirm" (): None. With `linearizable`, `QueryResponse.index` includes everything that was committed when it was
      asked.
    - "transfer" (to): None, once leadership is handed to `to` ("": the best follower). NOT_LEADER, or REFUSED.
    - "change" (kind, name, address, flags): None, once the membership change is done. REFUSED, or UNSUPPORTED.
    """

    number: int
    name: str
    #: Strings, numbers, bools and bytes.
    arguments: tuple[Any, ...] = ()
    linearizable: bool = False
    min_index: int = 0
    #: The timeout in milliseconds, after which the status is LATE.
    timeout_ms: int = 10_000


@dataclass(slots=True)
class LongQueryRequest(QueryRequest):
    """A query that carries a register value, which may be longer than other arguments."""


@dataclass(slots=True)
class InlineQueryRequest(QueryRequest):
    """A query that a caller's thread sends directly, on a second connection. `session` identifies the client."""

    session: int = 0


@dataclass(slots=True)
class InlineSubmit:
    """A single command that a caller's thread sends directly, on a second connection.

    `session` identifies the client. All of the client's earlier commands must have completed. The member answers with
    `Replies`, and omits the `LockUpdate` for a grant or release that the reply reports.
    """

    session: int
    entry: bytes


@dataclass(slots=True)
class WatchRequest:
    """Starts a watch on the keys with `prefix` at position `place`.

    Position (0, "", True) requests all existing keys and then their changes. Position (r, "", False) requests the
    changes after revision r, or all existing keys if those changes were compacted. Reusing a `number` restarts that
    watch. The member always answers with WatchUpdate, even if it is empty.
    """

    number: int
    prefix: str
    place: WatchPosition


@dataclass(slots=True)
class Observe:
    """Subscribes to the current and future holders of the election lock `name`. The member answers with
    `HolderUpdate`."""

    number: int
    name: str


@dataclass(slots=True)
class WatchAck:
    """Acknowledges the watch updates that the client has received, so that the member can send more.

    The client sends it for every WatchUpdate or HolderUpdate, even one that it could not accept, and the member
    continues from this position. For an observation, the position is (`HolderUpdate.index`, "", False).
    """

    number: int
    place: WatchPosition


@dataclass(slots=True)
class Unwatch:
    """Cancels the watch or leader subscription with the ID `number`."""

    number: int


# ---------------------------------------------------------------------------------------------------------------------
# From the attached member.


@dataclass(slots=True)
class Welcome:
    """The response to `Hello`. The client copies the fingerprint and group number from this frame's header into all
    later frames."""

    group_hash: int
    #: One of WELCOMES.
    state: str
    #: As in LeaderUpdate.
    leader: str
    term: int
    members: list[tuple[str, str, bool]]
    #: The cluster protocol version.
    protocol: int
    #: The member's options that clients need, by name. Values are integers, and times are in nanoseconds.
    settings: dict[str, int]
    #: The index this member has applied.
    index: int


@dataclass(slots=True)
class Declined:
    """The response to `Hello` from a host that cannot serve clients because it has no data. Requires protocol version
    3.

    The host belongs to an elastic group, and is either a spare or still joining. The frame's header may not identify
    any group.
    """

    group_hash: int
    #: A human-readable description of what the host is waiting for.
    reason: str
    #: The group has no room for this host, whose workers stay clients of the members.
    spare: bool
    #: The group that the host has found (or 0), and the addresses of its members.
    group_number: int
    addresses: list[str]


@dataclass(slots=True)
class LeaderUpdate:
    """Reports the current leader ("" if unknown) and the members. The attached member sends it whenever either
    changes."""

    name: str
    term: int
    #: (name, address, whether it votes), by name.
    members: list[tuple[str, str, bool]]


@dataclass(slots=True)
class Taken:
    """Acknowledges all entries of `stream` numbered below `expected`.

    If `expected` has decreased, the member has lost entries and the client must start a new stream. If `accepting` is
    False, the client should resend the remaining entries after a delay.
    """

    stream: int
    expected: int
    accepting: bool


@dataclass(slots=True)
class Replies:
    """Replies to commands of `session` that the attached member has applied.

    `index` is at least the log index of the last command, and all LockUpdate up to it were sent earlier. Only a reply
    reports that a request is waiting. The reply to a retried acquire may be older than the request's current status.
    """

    session: int
    index: int
    #: (sequence, reply as in `coord._consensus.machine.replies`); sequence 0: the reply to the command that opens the
    #: session.
    replies: list[tuple[int, tuple[Any, ...]]]


@dataclass(slots=True)
class AttachResponse:
    """The status of `session` as of `index`. The member also pushes this message when the session ends.

    A long answer is split into parts, numbered from 0 by `part`, with `more` set on all but the last. The client needs
    all parts with the same index. Together their `locks` list all granted and waiting requests of the session, so any
    other request is gone.
    """

    session: int
    index: int
    #: OPEN or OVER.
    state: str
    #: (sequence, reply) for the requested replies that are cached. A command that is missing here was not applied as of
    #: `index`, or its reply was already acknowledged.
    replies: list[tuple[int, tuple[Any, ...]]]
    #: HELD and WAITING.
    locks: list[LockRow]
    part: int = 0
    more: bool = False


@dataclass(slots=True)
class LockUpdate:
    """Reports status changes of the session's lock requests. It covers the log between the indexes `after` and `index`.

    `after` is the log index of the previous LockUpdate or AttachResponse. A client that missed that message should send
    Attach again. A client that has seen a newer index ignores this message.
    """

    session: int
    after: int
    index: int
    locks: list[LockRow]


@dataclass(slots=True)
class CommandResults:
    """Combines `LockUpdate`, `Replies` and `Taken` in a single frame, so that a command costs only one socket write and
    one wake-up."""

    session: int
    index: int
    #: As in LockUpdate. If `locks` is empty, this message includes no LockUpdate.
    after: int
    locks: list[LockRow]
    #: As in Replies.
    replies: list[tuple[int, tuple[Any, ...]]]
    #: As in a Taken with `accepting` set. If `expected` is 0, this message includes no Taken.
    stream: int
    expected: int

    def parts(self) -> list[LockUpdate | Replies | Taken]:
        """Return the individual messages that this message combines, in order."""
        parts: list[LockUpdate | Replies | Taken] = [Replies(self.session, self.index, self.replies)]
        if self.locks:
            parts.insert(0, LockUpdate(self.session, self.after, self.index, self.locks))
        if self.expected:
            parts.append(Taken(self.stream, self.expected, True))
        return parts


@dataclass(slots=True)
class Renewed:
    """The leader's acknowledgement of renewal `number`. If `alive` is False, the session has ended."""

    session: int
    number: int
    alive: bool
    #: Cluster time, nanoseconds.
    time: int
    #: The log index of the last LockUpdate or AttachResponse sent to this client, or 0. A client that missed that
    #: message should send Attach again.
    last_update: int


@dataclass(slots=True)
class RenewedWithAge(Renewed):
    """A `Renewed` that also reports how stale the member's replica is.

    This replaces the client's next ping, which saves both sides a wake-up.

    An age is only useful together with a revision, so the member sends this only while the config map is still at the
    revision that the client echoed in a ping."""

    #: The staleness of the attached member's replica, in nanoseconds.
    age: int


@dataclass(slots=True)
class QueryResponse:
    """The answer to the query with the same `number`, as of log index `index`."""

    number: int
    index: int
    status: str
    #: See QueryRequest.
    value: Any


@dataclass(slots=True)
class WatchUpdate:
    """Reports changes to the watched keys, in revision order.

    The message covers the range between the positions `after` and `upto`. `rows` may be empty.

    A client accepts the message only if `after` is its current position. With `reset`, the rows are the existing keys
    instead of changes. The first message of a reset has the key "" in `after` and restarts the watch. A client accepts
    it unless it has seen a newer revision than that of `upto`. More messages at the same revision follow until `upto`
    has the key "". Only then can the client determine which keys were deleted.
    """

    number: int
    after: WatchPosition
    upto: WatchPosition
    rows: list[KeyRow]

    @property
    def reset(self) -> bool:
        """Whether the rows list all existing keys instead of changes."""
        return self.after[2]


@dataclass(slots=True)
class HolderUpdate:
    """Reports the holder of an observed election lock as of log index `index`.

    `holder` is (owner, token, value, nanoseconds since the grant), or None. A client that has seen a newer index
    ignores this message.
    """

    number: int
    index: int
    holder: tuple[str, int, bytes, int] | None


@dataclass(slots=True)
class Busy:
    """Reports that the member rejected a message without acting on it.

    For a `Submit`, no entries were accepted, so any entries that were being sent for the first time have definitely not
    been applied.
    """

    what: str
    number: int
    reason: str


FromClient = (
    Hello
    | Alive
    | Bye
    | Submit
    | Attach
    | Renew
    | QueryRequest
    | LongQueryRequest
    | InlineQueryRequest
    | InlineSubmit
    | WatchRequest
    | Observe
    | WatchAck
    | Unwatch
)
FromMember = (
    Welcome
    | Declined
    | LeaderUpdate
    | Taken
    | Replies
    | AttachResponse
    | LockUpdate
    | CommandResults
    | Renewed
    | RenewedWithAge
    | QueryResponse
    | WatchUpdate
    | HolderUpdate
    | Busy
)
ClientMessage = FromClient | FromMember


# ---------------------------------------------------------------------------------------------------------------------


def pages_of(rows: Sequence[tuple[int, replies.Reply]]) -> list[list[tuple[int, replies.Reply]]]:
    """Split replies into pages that each fit in one message. Most replies are tiny, but a conflict reply can contain a
    config value."""
    pages: list[list[tuple[int, replies.Reply]]] = []
    room = 0
    for row in rows:
        reply = row[1]
        size = 64 if reply[0] != replies.CONFLICT else 64 + replies.remembered_value_bytes(reply)
        if reply[0] == replies.BAD_COMMAND:
            size += len(replies.moved_to(reply).encode())
        if not pages or size > room or len(pages[-1]) >= ROWS_MAX:
            pages.append([])
            room = PAGE_BYTES
        pages[-1].append(row)
        room -= size
    return pages
