"""Notifies the workers of this host when a key changes whose value they remember.

A notice is written to a dedicated socket before any reply, event or grant reveals the change. A worker that finds that
socket empty therefore knows that its remembered answers are current. See `coord._features.calls.local_reads`.
"""

from collections.abc import Callable
from typing import Protocol

from coord._client.prefixes import PrefixIndex
from coord._consensus.machine.config_store import ChangeCursor, ConfigStore
from coord._member.clients.connections import AttachedClient

#: The most keys and prefixes that are tracked for one worker. A worker's own limit is lower.
TRACKED_MAX = 32_768


class NoticeChannel(Protocol):
    def send_unbuffered(self, frame: bytes) -> bool: ...

    def hang_up(self) -> None: ...


class _Reader:
    """A worker's notice connection, with the keys and prefixes that it has read since their last notice."""

    def __init__(self, client: AttachedClient, channel: NoticeChannel) -> None:
        self.client = client
        self.channel = channel
        self.keys: set[str] = set()
        self.prefixes: set[str] = set()


class Notices:
    """Invariant: a connection that has been accepted is either in `readers`, or has been hung up."""

    def __init__(self, store: ConfigStore) -> None:
        self._store = store
        #: Set by the driver: returns the connection of a route if it is a worker's direct connection.
        self.channel_of: Callable[[bytes], NoticeChannel | None] = lambda route: None
        self.readers: dict[AttachedClient, _Reader] = {}
        self._by_key: dict[str, set[_Reader]] = {}
        self._by_prefix: PrefixIndex[tuple[_Reader, str]] = PrefixIndex()
        #: None without readers, because a cursor keeps all later writes in memory.
        self._cursor: ChangeCursor | None = None

    def accept(self, client: AttachedClient, route: bytes) -> bool:
        """Send the client's notices to the connection `route` from now on. Return False if it cannot carry them."""
        channel = self.channel_of(route)
        # Permissions can change at any time, and only a query would notice that.
        if channel is None or client.permissions is not None:
            return False
        self.forget(client)
        self.readers[client] = _Reader(client, channel)
        self._cursor = self._cursor or self._store.cursor()
        return True

    def track(self, client: AttachedClient, text: str, *, is_prefix: bool) -> None:
        """Send the client a notice at the next change of the key `text`, or of a key with that prefix."""
        if (reader := self.readers.get(client)) is None:
            return
        if len(reader.keys) + len(reader.prefixes) >= TRACKED_MAX:
            self.forget(client)
        elif is_prefix:
            reader.prefixes.add(text)
            self._by_prefix.add(text, (reader, text))
        else:
            reader.keys.add(text)
            self._by_key.setdefault(text, set()).add(reader)

    def publish(self) -> None:
        """Send the notices for all changes since the last call. Call this before anything else reveals them."""
        if self._cursor is None:
            return
        keys = self._cursor.advance(self._store)
        if keys is None:
            self.forget_all()
            return
        for key in keys:
            for reader in self._by_key.pop(key, ()):
                reader.keys.discard(key)
                self._notify(reader, key)
            for reader, prefix in self._by_prefix.matching(key):
                reader.prefixes.discard(prefix)
                self._by_prefix.discard(prefix, (reader, prefix))
                self._notify(reader, prefix)

    def _notify(self, reader: _Reader, text: str) -> None:
        if not reader.channel.send_unbuffered(text.encode()):
            self.forget(reader.client)

    def forget(self, client: AttachedClient) -> None:
        """Hang up the client's notice connection, which invalidates all of its answers."""
        if (reader := self.readers.pop(client, None)) is None:
            return
        reader.channel.hang_up()
        for key in reader.keys:
            self._by_key[key].discard(reader)
            if not self._by_key[key]:
                del self._by_key[key]
        for prefix in reader.prefixes:
            self._by_prefix.discard(prefix, (reader, prefix))
        if not self.readers:
            self._cursor = None

    def forget_all(self) -> None:
        for client in list(self.readers):
            self.forget(client)
