"""The messages between clients and the member they are attached to, their *home*: plain typed values, nothing else.

The transport, and each side, may lose, repeat or reorder any of these messages, and both sides must cope with that:

- A connection begins with Hello, answered by Welcome. If anything else comes over a connection that the home does not
  know, it answers Busy("frame", 0, "hello"): the client must say Hello, then everything again.
- Commands: Submit and Taken work as Propose and ProposeResponse do between a follower and its leader: in order, without
  a gap, sent again until taken. Replies come by themselves once the home has applied the command. If one does not come,
  the client asks for it by Attach, as for anything else that it may have missed; repeating that does no harm.
- News of locks: LockNews comes by itself. `after` in the next one, and `Renewed.news`, show whether some was lost; then
  Attach brings the present state.
- Questions: an Ask that is not answered is asked again, under the same number.
- Side calls: SideSubmit and SideAsk come over a second connection, which needs no Hello, and are answered over it.
  After Busy, or without an answer, the client sends the same by Submit or Ask.
- Watches: each Changes names the place where it begins and the place where it ends. The client takes it only if the
  first of the two is its own place, and says by Seen which place it has reached. The home goes on from there, and goes
  back to there if no Seen comes.

So a home can lose everything that it has for a client: the client moves to another home by Hello, Attach, a new stream,
and watches that begin at the places it has reached.

What must not live here: bytes (`coord.wire.client_codec`), what a member (`coord.member.clients.service`) or a client
(`coord.remote.engine`) does with the messages.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from coord.machine import replies
from coord.machine.commands import WINDOW
from coord.wire.frame import group_hash as group_hash

#: Digits of the instance in a client's owner string ("worker~0a1b2c3d"). The header of a client's frame has this string
#: as the sender's name, and as its incarnation a random number drawn when the client starts, by which a home knows the
#: client again over another connection.
INSTANCE_DIGITS = 8
#: The longest name of a client, in bytes: the header has room for 63, including "~" and the instance's digits.
CLIENT_NAME_BYTES_MAX = 63 - 1 - INSTANCE_DIGITS

#: The most rows in one message, of whatever kind: replies, keys, locks, members, sequences.
ROWS_MAX = WINDOW
#: A message is closed once its rows have so many bytes. The last row may be large: a frame has up to `max_frame_bytes`.
PAGE_BYTES = 128 << 10
#: The longest entry of a SideSubmit.
SIDE_ENTRY_BYTES_MAX = 16 << 10
#: The longest `Declined.reason`, and the most `Declined.addresses`.
REASON_BYTES_MAX, REFERRALS_MAX = 4096, 32
#: The most watches and observations of one client.
WATCHES_MAX = 1024
#: The longest `Ask.patience`, milliseconds.
PATIENCE_MAX = 600_000
#: An Ask for "revision" with a number above this is a ping. Its `min_index` is the revision in the last answer to one.
PINGS = 1 << 62

#: `Hello.wants`; so far there is nothing else to want.
CLIENT = "client"
#: `Welcome.state`. ATTACHED: the client is attached. FULL: this member has as many clients as it takes, so try another.
#: OTHER_GROUP: this member is of another group, whose `group_hash` it sends.
ATTACHED, FULL, OTHER_GROUP = "client", "full", "other"
WELCOMES = (ATTACHED, FULL, OTHER_GROUP)

#: `Attached.state`. OVER: the session is not open as of `index`; if it ever was, it has ended.
OPEN, OVER = "open", "over"
#: State of a request in a lock row.
HELD, WAITING, GONE = "held", "waiting", "gone"

#: `Answer.status`. LATE: not answered within its patience. COMPACTED: the home no longer knows the state at that
#: revision: begin again without one. NOT_LEADER: only the leader can do that; `value` is its name, "" if unknown.
#: REFUSED: `value` is the reason. UNSUPPORTED: this member's software does not know the question. DENIED: this client
#: may not ask that; `value` is what it may not do.
OK, LATE, COMPACTED, NOT_LEADER, REFUSED, UNSUPPORTED = "ok", "late", "compacted", "leader", "refused", "unsupported"
DENIED = "denied"
STATUSES = (OK, LATE, COMPACTED, NOT_LEADER, REFUSED, UNSUPPORTED, DENIED)

#: `Busy.what`, and what `Busy.number` is. FRAME: 0. SUBMIT: the stream. ASK: the number of the Ask. WATCH: that of the
#: Watch or Observe.
FRAME, SUBMIT, ASK, WATCH = "frame", "submit", "ask", "watch"
#: `Busy.reason`. HELLO: the home does not know this client, which must say Hello. CLIENTS: too many clients, so go to
#: another member. WINDOW_FULL: too much of this client is on its way. BYTES: too much of all clients is. QUESTIONS,
#: WATCHES: this client has too many at a time. FORBIDDEN: clients may not send this, or this one may not watch it.
HELLO, CLIENTS, WINDOW_FULL, BYTES, QUESTIONS, WATCHES, FORBIDDEN = (
    *("hello", "clients", "window", "bytes"),
    *("questions", "watches", "forbidden"),
)
REASONS = (HELLO, CLIENTS, WINDOW_FULL, BYTES, QUESTIONS, WATCHES, FORBIDDEN)
#: The option behind each reason that stands for a configurable limit.
LIMITS = {BYTES: "max_clients_bytes", QUESTIONS: "max_client_questions"}

#: (request, HELD | WAITING | GONE, token, slot, shared): how a request of the session stands. `request` is the sequence
#: of the command that asked. Token and slot are 0 unless it is HELD; a downgrade changes the token.
LockRow = tuple[int, str, int, int, bool]
#: (key, value, revision, created, version, session, expires_at), as in `coord.machine.records.Record`. A key that was
#: deleted at `revision` is (key, None, revision, 0, 0, 0, 0).
KeyRow = tuple[str, "bytes | None", int, int, int, int, int]
#: (revision, key, reset): how far a watch has been told. If `key` is "": everything up to `revision`. Else everything
#: before that revision, and of its changes, in order of keys, those up to `key`. With `reset`: not changes, but the
#: keys that exist at that revision, in order, up to `key`.
Place = tuple[int, str, bool]


def owner_of(name: str, instance: int) -> str:
    """The owner of the sessions of a client called `name`: that name, "~" and the instance (32 bits)."""
    return f"{name}~{instance:0{INSTANCE_DIGITS}x}"


# ---------------------------------------------------------------------------------------------------------------------
# From a client.


@dataclass(slots=True)
class Hello:
    """The first message on each connection. Harmless to repeat."""

    #: Hash of the group's name: see `coord.wire.frame.group_hash`.
    group_hash: int
    #: CLIENT.
    wants: str


@dataclass(slots=True)
class Bye:
    """This client is about to stop, or has moved to another home: forget it. Only the group ends its session."""


@dataclass(slots=True)
class Alive:
    """I am this process, on this running system: see `coord.system.processes.Process`. If the home runs on the same
    system, it ends my session as soon as I am dead. Not answered, and not sent again over the same connection."""

    host: str
    pid: int
    started: int


@dataclass(slots=True)
class Submit:
    """Commands of the client's callers, to be appended. `number` is that of the first entry in its `stream`, which a
    random number names. The client begins a new stream, with everything unanswered, whenever a Taken says less than one
    before, on each new connection, and with another session."""

    stream: int
    number: int
    #: Each as `coord.raft.batch.encode_entry` made it: commands of the attached session, in order of sequence; or the
    #: command that opens it.
    entries: list[bytes] = field(default_factory=list)


@dataclass(slots=True)
class Attach:
    """I am the owner of `session`: tell me how it stands, and from now on all news of it. Answered by Attached once the
    home has applied `applied_index`, the newest log index this client has heard of. A client has one session; the last
    one attached counts. The client repeats this message to ask for whatever may have been lost."""

    session: int
    applied_index: int
    #: Sequences whose replies are wanted, if they are remembered. At most ROWS_MAX.
    unanswered: list[int] = field(default_factory=list)


@dataclass(slots=True)
class Renew:
    """The owner of `session` lives. Answered by Renewed once the leader has acknowledged it, or not at all; also by
    Attached, if the session is OVER as far as the home knows."""

    session: int
    #: Counts the client's renewals; the answer repeats it, and the lease then runs from the sending of that one.
    number: int


@dataclass(slots=True)
class Ask:
    """A question, answered from the home's copy once that includes `min_index`, and with `linearizable` also everything
    that was committed when the question arrived. `number`: chosen by the client, repeated in the answer.

    Questions, their arguments, and `Answer.value`; times are nanoseconds:

    - "revision" (): (the config map's revision, age of this copy).
    - "get" (key): a KeyRow, or None.
    - "range" (prefix, after, revision, values): (revision, number of rows that are left at most, rows). One page of the
      keys with the prefix, in order, from the first above `after` on, as they are at `revision`. 0 is the present
      revision, which the answer names for the next page. COMPACTED if the revision is too old. Without `values`, rows
      hold b"" instead of them.
    - "count" (prefix): how many keys have it.
    - "lock" (name): (cluster time, whether the group can grant anything yet, permits or 0, holders, queue, delays,
      number of holders, length of the queue). At most ROWS_MAX of each. Holders have the fields of
      `coord.machine.lock_table.Hold`, those in the queue the fields of `Waiting`, all with b"" as `value`. Delays are
      (slot, not before, not before for shared requests, owner).
    - "locks" (prefix, after): (names, whether there are more). In order, from the first above `after` on.
    - "leader" (lock): the holder of an election's lock: (owner, token, value, for how long it has held it), or None.
    - "hold" (lock, session, request, token, shared): whether exactly this hold exists.
    - "pins" (lock), "stem" (session), "transaction" (id), "transactions" (after): as in `coord.engine.view.View`.
    - "decided" (id): None, once that transaction is no intent.
    - "register" (ticket, kind, key, value, number): the answer to that `coord.paxos.operations.Call`.
    - "outcome" (ticket): the same once more, for a write.
    - "status" (): (name, role, term, leader, commit index, applied index, last index, first index, state hash, whether
      there is a quorum, age of this copy, clients). Strings, numbers, a bool; an unknown leader is "".
    - "members" (): rows of (name, address, voter, alive, match index, lag, time since the last contact or -1,
      incarnation), as this member sees them.
    - "history" (): rows of (how long ago or -1, term, leader, reason): see `coord.LeaderChange`; oldest first.
    - "report" (): all that a status page shows, as JSON: see `coord.member.report`.
    - "readiness" (): why the member of a `coord.open` host is not ready, or "".
    - "confirm" (): None. With `linearizable`, `Answer.index` includes everything that was committed when it was asked.
    - "transfer" (to): None, once leadership is handed to `to` ("": the best follower). NOT_LEADER, or REFUSED.
    - "change" (kind, name, address, flags): None, once the membership has changed so. REFUSED, or UNSUPPORTED.
    """

    number: int
    question: str
    #: Strings, numbers, bools and bytes.
    arguments: tuple[Any, ...] = ()
    linearizable: bool = False
    min_index: int = 0
    #: Milliseconds after which nobody waits for the answer any more; it is LATE then.
    patience: int = 10_000


@dataclass(slots=True)
class LongAsk(Ask):
    """An Ask with the value of a register, which may be longer than other arguments. Since version 2."""


@dataclass(slots=True)
class SideAsk(Ask):
    """An Ask over a side connection, of the client that has attached `session`. Since version 2."""

    session: int = 0


@dataclass(slots=True)
class SideSubmit:
    """One command over a side connection, of the client that has attached `session`; all its earlier commands have
    ended. Answered by Replies. Since version 2."""

    session: int
    entry: bytes


@dataclass(slots=True)
class Watch:
    """Tell me the changes of the keys with `prefix` from this place on. (0, "", True): first all present keys, then
    their changes. (r, "", False): the changes after revision r; or all present keys, if the home no longer knows those
    changes. If the number is in use, that watch begins anew, at this place. Answered by Changes, even if there are none
    to tell."""

    number: int
    prefix: str
    place: Place


@dataclass(slots=True)
class Observe:
    """Tell me who holds the lock `name` of an election, now and whenever that changes. Answered by Sighted."""

    number: int
    name: str


@dataclass(slots=True)
class Seen:
    """The place that this client has reached in a watch (for an observation: (`Sighted.index`, "", False)). Gives the
    home room to send more. Sent for each Changes or Sighted that the client took, and also for one that it could not
    take: the home then goes on from this place."""

    number: int
    place: Place


@dataclass(slots=True)
class Unwatch:
    """End the watch or observation of that number."""

    number: int


# ---------------------------------------------------------------------------------------------------------------------
# From the home.


@dataclass(slots=True)
class Welcome:
    """The answer to Hello. Its header has the group's fingerprint and number, which the client's frames have from then
    on."""

    group_hash: int
    #: One of WELCOMES.
    state: str
    #: As in Leader.
    leader: str
    term: int
    members: list[tuple[str, str, bool]]
    #: The protocol version in force.
    protocol: int
    #: What a client must know of this member's options, by their names: whole numbers, times in nanoseconds.
    settings: dict[str, int]
    #: The index this member has applied.
    index: int


@dataclass(slots=True)
class Declined:
    """The answer to Hello from a host of an elastic group that has no data to serve: a spare, or a host that is still
    joining. Its header may be of no group. Since version 3."""

    group_hash: int
    #: What the host waits for, for people.
    reason: str
    #: The group has no room for this host, whose workers stay clients of the members.
    spare: bool
    #: The group that the host has found, or 0; and addresses of its members.
    group_number: int
    addresses: list[str]


@dataclass(slots=True)
class Leader:
    """The present leader, "" if none is known, and the members. Sent whenever one of these has changed."""

    name: str
    term: int
    #: (name, address, whether it votes), by name.
    members: list[tuple[str, str, bool]]


@dataclass(slots=True)
class Taken:
    """The home has taken all entries of `stream` numbered below `expected`. If that is less than it said before, it has
    lost entries: start over. `accepting` False: no more for now; send the rest again after a while."""

    stream: int
    expected: int
    accepting: bool


@dataclass(slots=True)
class Replies:
    """The replies to commands of `session` that the home has applied; `index` is the log index of the last of them, or
    a later one. LockNews up to that index was sent before. Only the reply tells that a request waits, and the reply to
    a repeated acquire may be older than the present state of the request."""

    session: int
    index: int
    #: (sequence, reply as in `coord.machine.replies`); sequence 0: the reply to the command that opens the session.
    replies: list[tuple[int, tuple[Any, ...]]]


@dataclass(slots=True)
class Attached:
    """How `session` stands as of `index`. Also sent unasked, when the session has ended.

    A long answer comes in several parts: `part` counts from 0, `more` says that another follows. It is complete only
    with all parts of the same index. Together, `locks` has all requests of the session that hold or wait; any other
    request is gone.
    """

    session: int
    index: int
    #: OPEN or OVER.
    state: str
    #: (sequence, reply): those that were asked for and are remembered. A command without a reply here was not applied
    #: as of `index`, or its reply was acknowledged.
    replies: list[tuple[int, tuple[Any, ...]]]
    #: HELD and WAITING.
    locks: list[LockRow]
    part: int = 0
    more: bool = False


@dataclass(slots=True)
class LockNews:
    """The requests of `session` that have changed since `after`, as they stand as of `index`. `after` is the log index
    of the LockNews or Attached before this one: a client that did not get that one has missed something, and should
    Attach again. A client that has heard of a newer index ignores this message."""

    session: int
    after: int
    index: int
    locks: list[LockRow]


@dataclass(slots=True)
class Outcomes:
    """LockNews, Replies and Taken in one frame, so that a command costs one write and one wake-up. Since version 3."""

    session: int
    index: int
    #: As in LockNews; there is none if `locks` is empty.
    after: int
    locks: list[LockRow]
    #: As in Replies.
    replies: list[tuple[int, tuple[Any, ...]]]
    #: As in a Taken that is `accepting`; there is none if `expected` is 0.
    stream: int
    expected: int

    def parts(self) -> list[LockNews | Replies | Taken]:
        """Return the messages that this one replaces, in order."""
        parts: list[LockNews | Replies | Taken] = [Replies(self.session, self.index, self.replies)]
        if self.locks:
            parts.insert(0, LockNews(self.session, self.after, self.index, self.locks))
        if self.expected:
            parts.append(Taken(self.stream, self.expected, True))
        return parts


@dataclass(slots=True)
class Renewed:
    """The leader has acknowledged the renewal `number`, or (`alive` False) says that the session is over."""

    session: int
    number: int
    alive: bool
    #: Cluster time, nanoseconds.
    time: int
    #: Log index of the last LockNews or Attached sent to this client, 0 if there was none. A client that did not get
    #: that one should Attach again.
    news: int


@dataclass(slots=True)
class RenewedWithAge(Renewed):
    """A Renewed that spares the client its next ping, and both sides a wake-up. Since version 2.

    An age is only useful together with a revision. So the home sends this only while the config map is still at a
    revision that the client has repeated in a ping."""

    #: Of the home's copy, nanoseconds.
    age: int


@dataclass(slots=True)
class Answer:
    """The answer to the Ask of that number, as of `index`."""

    number: int
    index: int
    status: str
    #: See Ask.
    value: Any


@dataclass(slots=True)
class Changes:
    """What changed under the prefix of a watch between two places, in order of revision. Without rows: nothing.

    A client takes it only if `after` is its own place. With `reset`, the rows are the keys that exist, not changes. The
    first such message has the key "" in `after`: the watch begins anew, and a client takes the message unless it has
    seen a newer revision than that of `upto`. More messages follow, all at one revision, until `upto` has the key "";
    only then is it known which keys are gone.
    """

    number: int
    after: Place
    upto: Place
    rows: list[KeyRow]

    @property
    def reset(self) -> bool:
        """Whether the rows are the keys that exist, not changes."""
        return self.after[2]


@dataclass(slots=True)
class Sighted:
    """Who holds the observed lock, as of `index`: (owner, token, value, nanoseconds since the grant), None for nobody.
    A client that has seen a newer index ignores this message."""

    number: int
    index: int
    holder: tuple[str, int, bytes, int] | None


@dataclass(slots=True)
class Busy:
    """The home refused a message, which had no effect. If it was a Submit, none of its entries was taken now, so those
    that were never sent before have certainly not happened."""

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
    | Ask
    | LongAsk
    | SideAsk
    | SideSubmit
    | Watch
    | Observe
    | Seen
    | Unwatch
)
FromHome = (
    Welcome
    | Declined
    | Leader
    | Taken
    | Replies
    | Attached
    | LockNews
    | Outcomes
    | Renewed
    | RenewedWithAge
    | Answer
    | Changes
    | Sighted
    | Busy
)
ClientMessage = FromClient | FromHome


# ---------------------------------------------------------------------------------------------------------------------


def pages_of(rows: Sequence[tuple[int, replies.Reply]]) -> list[list[tuple[int, replies.Reply]]]:
    """Cut replies into what fits in messages. One reply may be as large as a value; most are a few numbers."""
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
