"""Tracks live sessions with their cached replies, and recently ended sessions.

The leader's clock decides when a session expires, and a committed command ends it.
`coord._consensus.machine.state_machine` then removes its ephemeral keys and releases its locks.
"""

from collections.abc import Iterable

from coord._consensus.machine.commands import Command
from coord._consensus.machine.digests import MASK, ended_digest, session_digest
from coord._consensus.machine.replies import CONFLICT, Reply, remembered_value_bytes

#: How many ended sessions are remembered. A late duplicate of an open must not revive a session, because a late
#: duplicate of a write could then be applied twice (pitfall 51).
ENDED_MAX = 10_000
#: The maximum total size of the config values in one session's cached replies.
REPLY_VALUE_BYTES_MAX = 1 << 20

#: A config key with this prefix, followed by a session ID, requests the end of that session.
ENDING = "coord/ending/"

#: Session events for the driver. ENDED means closed, expired or superseded, when this member does not know which.
OPENED, CLOSED, EXPIRED, SUPERSEDED, ENDED = "opened", "closed", "expired", "superseded", "ended"


def ending_key(session: int) -> str:
    """Return the config key that requests the end of `session`."""
    return f"{ENDING}{session:016x}"


class SessionRecord:
    """A live session.

    Every cached reply has a sequence number above `low_water` and within `commands.WINDOW` of the highest one, so at
    most `commands.WINDOW` replies are cached.
    """

    __slots__ = (
        "digest",
        "id",
        "instance",
        "keys",
        "low_water",
        "opened",
        "owner",
        "replies",
        "reply_value_bytes",
        "requests",
        "ttl",
    )

    def __init__(self, id: int, owner: str, instance: int, ttl: int, opened: int, low_water: int = 0) -> None:
        self.id = id
        #: Name of the member or client, which has at most one live session.
        self.owner = owner
        self.instance = instance
        #: Nanoseconds.
        self.ttl = ttl
        #: Log index of the entry that opened it.
        self.opened = opened
        #: The session has received every reply up to this sequence.
        self.low_water = low_water
        self.replies: dict[int, Reply] = {}
        self.reply_value_bytes = 0
        #: Its ephemeral config keys. Only ever read in sorted order.
        self.keys: set[str] = set()
        #: Its waiting and granted lock requests, as a map from sequence number to lock name. No code may depend on
        #: their order.
        self.requests: dict[int, str] = {}
        #: This session's contribution to the table's digest when that was last computed.
        self.digest = 0

    def acknowledge(self, low_water: int) -> None:
        """Drop the cached replies up to `low_water`, which must be above the current low-water mark."""
        replies = self.replies
        passed: Iterable[int] = (low_water,)
        if (count := low_water - self.low_water) > len(replies):
            passed = [number for number in replies if number <= low_water]
        elif count > 1:
            passed = range(self.low_water + 1, low_water + 1)
        for number in passed:
            reply = replies.pop(number, None)
            if reply is not None and reply[0] == CONFLICT:
                self.reply_value_bytes -= remembered_value_bytes(reply)
        self.low_water = low_water

    def remember(self, sequence: int, reply: Reply) -> None:
        """Cache the reply, so that a duplicate of the command gets the same reply."""
        self.replies[sequence] = reply
        if reply[0] == CONFLICT:
            self.reply_value_bytes += remembered_value_bytes(reply)

    def row(self) -> Command:
        """Return the session's attributes as a row for a snapshot."""
        return (self.id, self.owner, self.instance, self.ttl, self.opened, self.low_water)

    def compute_digest(self) -> int:
        """Compute the session's current digest."""
        return session_digest((*self.row(), sorted(self.replies.items())))


class SessionTable:
    """The table of all live sessions and of the most recently ended sessions (at most ENDED_MAX)."""

    __slots__ = ("_events", "_sum", "_touched", "by_opened", "ended", "live", "owners")

    def __init__(self) -> None:
        self.live: dict[int, SessionRecord] = {}
        #: The live session of each owner.
        self.owners: dict[str, int] = {}
        #: The live sessions by the log index that opened them.
        self.by_opened: dict[int, SessionRecord] = {}
        #: The log index at which each ended session ended, oldest first. An entry ends at most one session.
        self.ended: dict[int, int] = {}
        #: Sum of the digests of all these sessions. For those in `_touched` it still has the old digests.
        self._sum = 0
        self._touched: dict[int, SessionRecord] = {}
        self._events: list[tuple[int, str]] = []

    def add(self, session: SessionRecord) -> None:
        """Add a live session."""
        self.live[session.id] = self.by_opened[session.opened] = session
        self.owners[session.owner] = session.id
        self._touched[session.id] = session
        self._events.append((session.id, OPENED))

    def end(self, session: SessionRecord, index: int, event: str) -> None:
        """Mark `session` as ended by the entry at `index`."""
        del self.live[session.id]
        del self.owners[session.owner]
        self.by_opened.pop(session.opened, None)
        self._touched.pop(session.id, None)
        self._sum -= session.digest
        self._events.append((session.id, event))
        self.remember_ended(session.id, index)
        if len(self.ended) > ENDED_MAX:
            oldest = next(iter(self.ended))
            self._sum -= ended_digest(oldest, self.ended.pop(oldest))

    def remember_ended(self, session: int, index: int) -> None:
        """Record that `session` ended at log index `index`, which must be higher than any index recorded so far."""
        self.ended[session] = index
        self._sum += ended_digest(session, index)

    def touch(self, session: SessionRecord) -> None:
        """Mark a live session as changed, so that its digest is recomputed."""
        self._touched[session.id] = session

    def digest(self) -> int:
        """Return the table's digest. Sessions change with every write, so their digests are computed lazily here."""
        for session in self._touched.values():
            before, session.digest = session.digest, session.compute_digest()
            self._sum += session.digest - before
        self._touched.clear()
        self._sum &= MASK
        return self._sum

    def follow(self, older: SessionTable) -> None:
        """Prepare this table to replace the table `older`.

        This queues the events that `older` has not reported yet, and then an event for each session that has ended or
        opened in between.
        """
        ended = [(id, ENDED) for id in sorted(older.live.keys() - self.live.keys())]
        opened = [(id, OPENED) for id in sorted(self.live.keys() - older.live.keys())]
        self._events = [*older.take_events(), *ended, *opened]

    def take_events(self) -> list[tuple[int, str]]:
        """Return and clear the pending (session, event) pairs, oldest first."""
        events, self._events = self._events, []
        return events
