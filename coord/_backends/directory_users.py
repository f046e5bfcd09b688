"""Lets a new group detect the processes that concern its path, but have no trace in its data directory.

The processes of an earlier group, whose directory was deleted, may still hold locks. Each process that uses a directory
therefore also keeps a lock file outside of it, which is named after the path and the member's incarnation. Clients have
none, so their member's file covers them. A process whose variables replace the path keeps lock files too.
Processes of other users and containers do not see these files.
"""

import hashlib
import os
import threading
from collections.abc import Callable, Iterable

from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.sessions import SessionRecord
from coord._consensus.storage.directory import no_longer_belongs_to
from coord._host import process_locks
from coord._member.clients.connections import AttachedClient
from coord._member.replica import Replica
from coord._platform.clock import clock
from coord._platform.interrupts import ignoring
from coord._platform.temporary import user_id

#: Seconds for which a member may still renew leases, until it notices that its directory is gone.
_DETECTION_SECONDS = 1.0
_REPLACED = "replaced-"
#: systemd's PrivateTmp gives a unit its own /tmp and /var/tmp, but not its own copy of this directory.
_SHARED_MEMORY = "/dev/shm"


class DirectoryUser(process_locks.ProcessLock):
    """Marks this process as a user of a data directory, until `release` or its exit."""

    _consequence = "If data_dir is deleted while this process runs, a new group there will not wait for its locks."

    def __init__(self, path: str, incarnation: int, session_ttl: float) -> None:
        """Create the lock file. `path` is the directory's real path. A failure is only logged."""
        self._path, self._incarnation, self._session_ttl = path, incarnation, session_ttl
        #: The time until which the mark applies even if this process has ended.
        self._until = 0.0
        name = f"{_prefix(path)}{incarnation:x}-{os.urandom(8).hex()}"
        super().__init__(name, _content(_wait_for(session_ttl), 0.0), process_locks.fixed_directory())

    def outlast_for(self, session_ttl: float) -> None:
        """Keep the mark in effect for a session with this TTL that is renewed now. 0 means that there is none."""
        if session_ttl or self._until:
            self._until = clock() + _wait_for(session_ttl) if session_ttl else 0.0
            with ignoring(OSError):
                self.rewrite(_content(_wait_for(max(session_ttl, self._session_ttl)), self._until))

    def outlast_if_deleted(self) -> None:
        """If the directory is gone, keep the mark in effect for clients that may outlive this process."""
        if no_longer_belongs_to(self._path, self._incarnation):
            if self._until < clock() + _wait_for(self._session_ttl):
                self.outlast_for(self._session_ttl)
            self.close()

    def release(self) -> None:
        if self._until > clock():
            self.close()
        else:
            super().release()


class Replacement(process_locks.ProcessLock):
    """Shows that this process uses another directory or a server instead of a path, until `release` or its exit."""

    _consequence = "A process that lacks this one's COORD_* variables may create a second group."

    def __init__(self, directory: str, prefix: str, source: str) -> None:
        """Create the lock file. `source` names the variable that replaces the path. A failure is only logged."""
        super().__init__(f"{prefix}{os.urandom(8).hex()}", f"{os.getpid()} {source}", directory)

    def is_removed(self) -> bool:
        return self._descriptor >= 0 and not os.path.lexists(self.path)


class Replacements:
    """Keeps a `Replacement` of the real path `path` in each place where `find_replacement` searches."""

    def __init__(self, path: str, source: str) -> None:
        self._source = source
        self._locks = {place: Replacement(*place, source) for place in _replacement_places(path)}

    def keep(self) -> None:
        """Call this periodically. When a user logs out, systemd's RemoveIPC deletes that user's files in /dev/shm."""
        for place, lock in self._locks.items():
            if lock.is_removed():
                lock.close()
                self._locks[place] = Replacement(*place, self._source)
            else:
                lock.touch()

    def release(self) -> None:
        for lock in self._locks.values():
            lock.release()


def find_replacement(path: str) -> tuple[int, str] | None:
    """Return the ID of another running process that replaces the real path `path`, and the name of its variable."""
    for directory, prefix in _replacement_places(path):
        for name in process_locks.names(prefix, directory):
            if (record := process_locks.read(name, directory)) and record.is_held:
                pid, _, source = record.content.partition(" ")
                if pid.isdecimal() and int(pid) != os.getpid():
                    return int(pid), source
    return None


def _replacement_places(path: str) -> list[tuple[str, str]]:
    """Return each directory that two processes may share, with the prefix of the files there that concern `path`."""
    places = [(process_locks.fixed_directory(), f"{_REPLACED}{_prefix(path)}")]
    if os.path.isdir(_SHARED_MEMORY):
        # Containers may share /dev/shm, as with `--ipc=host`, and one path then names a different directory in each.
        root = os.stat("/")
        prefix = _prefix(f"{root.st_dev} {root.st_ino} {path}")
        places.append((f"{_SHARED_MEMORY}/coord-users-{user_id()}", f"{_REPLACED}{prefix}"))
    return places


class ClientMarker:
    """Extends a member's mark while it has clients other than workers, whose leases survive its stop or death."""

    def __init__(self, user: DirectoryUser, replica: Replica, is_worker: Callable[[bytes], bool]) -> None:
        self._user, self._replica, self._is_worker = user, replica, is_worker
        #: The live sessions of those clients. A client that has lost its connection still has its lease.
        self._sessions: dict[int, SessionRecord] = {}
        #: The loop may outlive a stop that has timed out, and must then not write to the closed file.
        self._lock = threading.Lock()
        self._is_finished = False

    def before_reply(self, client: AttachedClient) -> None:
        """Update the mark before a client learns that its session has opened or ended."""
        is_live = client.session in self._replica.machine.sessions
        if is_live != (client.session in self._sessions) and not self._is_worker(client.route):
            self.update()

    def update(self) -> None:
        """Call this periodically on the loop thread."""
        live, attached = self._replica.machine.sessions, self._replica.service.sessions
        clients = [session for session, client in attached.items() if not self._is_worker(client.route)]
        self._sessions = {session: live[session] for session in (*self._sessions, *clients) if session in live}
        self._mark(self._sessions.values(), is_last=False)

    def finish(self) -> None:
        """Call this after the member has stopped. A session without lock requests can then no longer get a lock."""
        self._mark([session for session in self._sessions.values() if session.requests], is_last=True)

    def _mark(self, sessions: Iterable[SessionRecord], *, is_last: bool) -> None:
        with self._lock:
            if not self._is_finished:
                self._is_finished = is_last
                self._user.outlast_for(max((session.ttl for session in sessions), default=0) / NANOSECONDS)


def wait_for_earlier_users(path: str, incarnation: int) -> float:
    """Return the seconds for which users of an earlier directory at the real path `path` may rely on its locks."""
    directory, prefix, waits = process_locks.fixed_directory(), _prefix(path), [0.0]
    for name in process_locks.names(prefix, directory):
        if not name.startswith(f"{prefix}{incarnation:x}-") and (record := process_locks.read(name, directory)):
            with ignoring(ValueError):
                wait, until = map(float, record.content.split())
                if record.is_held:
                    waits.append(wait)
                elif until - clock() <= wait + _DETECTION_SECONDS:  # otherwise, the machine has rebooted since
                    waits.append(until - clock())
    return max(waits)


def _wait_for(session_ttl: float) -> float:
    # A holder gets as long as a silent one: its lease, and then the default lock-delay.
    return 2 * session_ttl + _DETECTION_SECONDS


def _content(wait: float, until: float) -> str:
    return f"{wait:16.3f} {until:16.3f}"  # a rewrite must not shorten the line


def _prefix(path: str) -> str:
    return f"{hashlib.blake2b(os.fsencode(path), digest_size=8).hexdigest()}-"
