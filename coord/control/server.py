"""The server for `coord` commands in a running member: operations, their arguments, and the threads that serve them.

Each connection has a thread, because most operations wait for the group; there are at most CONNECTIONS_MAX. Every byte
that comes in is checked. A malformed request ends its connection and is counted, and has no other effect.

What must not live here: frames (`coord.control.protocol`), addresses (`coord.control.listener`), printing.
"""

from __future__ import annotations

import dataclasses
import math
import os
import socket
import threading
from collections.abc import Callable
from functools import partial
from typing import Any

from coord._version import __version__
from coord.api.caller import caller_of
from coord.api.config_writes import outcome
from coord.api.coordinator import Coordinator
from coord.api.local_view import LocalView
from coord.control.errors import FAILED, NO_QUORUM, NOT_LEADER, TIMEOUT, USAGE, CommandError, exit_code
from coord.control.held_locks import Holds
from coord.control.listener import Listener
from coord.control.protocol import (
    DONE,
    ERROR,
    ITEM,
    VERSION,
    BadControlFrame,
    Gone,
    receive_frame,
    send_frame,
)
from coord.control.state_export import cut_state, report_hashes
from coord.control.who_holds import has_quorum, list_locks, list_sessions
from coord.errors import CoordError, Unavailable
from coord.machine import commands
from coord.machine.sessions import ENDING
from coord.member.replica import member_of
from coord.system.clock import clock
from coord.system.interpreter import breathe
from coord.system.logs import blocking_logger
from coord.transports.poller import wait_readable

_log = blocking_logger("coord.cli")

CONNECTIONS_MAX = 64
#: Seconds a connection may say nothing, or not read, before it is closed.
_PATIENCE_SECONDS = 30.0
#: The longest timeout of a request, in seconds; `hold` may take longer.
_TIMEOUT_MAX = 3600.0
#: How often a watch without events looks whether its reader is still there.
_LOOK_SECONDS = 1.0
#: Seconds for all threads to end once their connections have.
_END_SECONDS = 1.0
_KEYS_PER_ITEM = 100
_BYTES_PER_ITEM = 1 << 20
_LOCKS_PER_ITEM = 20
_SESSIONS_PER_ITEM = 100

_NUMBER = (int, float)
_NONE = type(None)
#: Every operation's arguments, all needed, with the types each may have. `object` is for values of the map: the map
#: itself checks those.
ARGUMENTS: dict[str, dict[str, tuple[type, ...]]] = {
    "status": {},
    "settings": {"timeout": _NUMBER},
    "get": {"key": (str,), "linearizable": (bool,), "timeout": _NUMBER},
    "put": {
        "key": (str,),
        "value": (object,),
        "revision": (int, _NONE),
        "ttl": (*_NUMBER, _NONE),
        "timeout": _NUMBER,
    },
    "delete": {"key": (str,), "revision": (int, _NONE), "timeout": _NUMBER},
    "ls": {"prefix": (str,)},
    "items": {"prefix": (str,)},
    "watch": {"prefix": (str,), "from_revision": (int, _NONE), "initial": (bool,)},
    "history": {"timeout": _NUMBER},
    "transfer": {"to": (str, _NONE), "timeout": _NUMBER},
    "member": {
        "change": (str,),
        "name": (str,),
        "address": (str, _NONE),
        "learner": (bool,),
        "force": (bool,),
        "timeout": _NUMBER,
    },
    "snapshot": {"linearizable": (bool,), "timeout": _NUMBER},
    "hash": {"timeout": _NUMBER},
    "locks": {"prefix": (str,)},
    "sessions": {"timeout": _NUMBER},
    "end_session": {"session": (str,), "timeout": _NUMBER},
    "transactions": {"timeout": _NUMBER},
    "transaction": {"id": (str,), "timeout": _NUMBER},
    "resolve": {"id": (str,), "outcome": (str, _NONE), "finished": (list,), "timeout": _NUMBER},
    "register_get": {"name": (str,), "timeout": _NUMBER},
    "register_set": {"name": (str,), "value": (object,), "version": (int, _NONE), "timeout": _NUMBER},
    "registers": {"prefix": (str,), "decisions": (bool,), "timeout": _NUMBER},
    "forget": {"name": (str,), "timeout": _NUMBER},
    "move": {"step": (list,), "timeout": _NUMBER},
    "move_keys": {"timeout": _NUMBER},
    "hold": {
        "kind": (str,),
        "name": (str,),
        "shared": (bool,),
        "permits": (int,),
        "priority": (int,),
        "lock_delay": (*_NUMBER, _NONE),
        "value": (object,),
        "wait": (bool,),
        "timeout": (*_NUMBER, _NONE),
    },
}
#: Operations that may wait for as long as the command lives.
_ENDLESS = frozenset(("hold",))
#: Operations that a client of the group cannot answer.
_OF_A_MEMBER = frozenset(("settings", "snapshot", "hash", "sessions"))


class ControlServer:
    """Serves one node's commands, from construction to `close`."""

    def __init__(
        self,
        node: Coordinator,
        listener: Listener,
        directory: str | None = None,
        *,
        bind: str | None = None,
        encrypted: bool = False,
    ) -> None:
        """listener: belongs to this server from now on. directory: the node's data directory, for leases that the next
        process has to know. OSError or RuntimeError if this process can have no more descriptors or threads."""
        self.address = listener.address
        #: Requests answered, and connections ended because of what they sent.
        self.served = 0
        self.dropped = 0
        self._node, self._caller = node, caller_of(node)
        self._bind, self._encrypted = bind, encrypted
        self._listener = listener
        self._closing = False
        #: Re-entrant, because a signal handler may close the server.
        self._lock = threading.RLock()
        self._connections: dict[socket.socket, threading.Thread] = {}
        self._holds = Holds(self._caller, directory)
        self._wake_read, self._wake_write = os.pipe()
        self._thread = threading.Thread(target=self._accept, name="coord-control", daemon=True)
        try:
            self._thread.start()
        except RuntimeError:
            os.close(self._wake_read)
            os.close(self._wake_write)
            raise

    def listener_changed(self) -> None:
        """Wake the accepting thread, which may still wait on the socket that `Listener.replace` replaced. Must not be
        called during or after `wind_up`."""
        os.write(self._wake_write, b"x")

    def wind_up(self) -> None:
        """Take no more requests. Those under way go on, but commands that hold a lock are told to end their programs.
        Idempotent."""
        with self._lock:
            closing, self._closing = self._closing, True
        self._holds.wind_up()
        if not closing:
            os.write(self._wake_write, b"x")
            self._thread.join()
            self._listener.close()
            os.close(self._wake_read)
            os.close(self._wake_write)

    def gave_back(self, timeout: float) -> bool:
        """After `wind_up`, while the node runs: wait until all programs have ended; see `Holds.gave_back`."""
        return self._holds.gave_back(timeout)

    def close(self, timeout: float) -> None:
        """Let requests under way be answered for `timeout` seconds, then end their connections. Idempotent."""
        deadline = clock() + timeout
        self.wind_up()
        self.gave_back(timeout)
        with self._lock:
            connections = list(self._connections.items())
        for connection, thread in connections:
            # This wakes a thread that waits for the next request, and does not disturb one that still answers.
            _shut(connection, socket.SHUT_RD)
            thread.join(max(0.0, deadline - clock()))
            _shut(connection, socket.SHUT_RDWR)
        deadline = clock() + _END_SECONDS
        for _, thread in connections:
            thread.join(max(0.0, deadline - clock()))

    def abandon(self) -> None:
        """In a forked child, which has none of the server's threads: close the descriptors, which are the parent's."""
        for connection in list(self._connections):
            connection.close()
        if not self._closing:
            os.close(self._wake_read)
            os.close(self._wake_write)

    # -- threads

    def _accept(self) -> None:
        listener = self._listener.socket
        while True:
            ready = wait_readable([listener.fileno(), self._wake_read], math.inf)
            if self._closing:
                return
            if self._wake_read in ready:
                os.read(self._wake_read, 1)
            elif listener.fileno() in ready:
                try:
                    connection, _ = listener.accept()
                except OSError as error:
                    # The connection has gone, or no descriptor is left, which must not turn into a busy loop.
                    _log.debug("control: a connection could not be taken: %s", error)
                    wait_readable([self._wake_read], 0.1)
                    continue
                self._begin(connection)

    def _begin(self, connection: socket.socket) -> None:
        connection.settimeout(_PATIENCE_SECONDS)
        thread = threading.Thread(target=self._serve, args=(connection,), name="coord-control-request", daemon=True)
        problem = f"{CONNECTIONS_MAX} commands are under way already; try again later"
        with self._lock:
            if len(self._connections) < CONNECTIONS_MAX:
                # Before the thread runs: a forked child closes only the connections that it finds here.
                self._connections[connection] = thread
                try:
                    thread.start()
                    return
                except RuntimeError as error:
                    del self._connections[connection]
                    problem = f"the process of this member can do no more at a time: {error}"
        self._reply(connection, ERROR, FAILED, problem)
        connection.close()

    def _serve(self, connection: socket.socket) -> None:
        """All requests of one connection, one after the other."""
        try:
            while not self._closing:
                operation, arguments = _check(receive_frame(connection))
                self._answer(connection, operation, arguments)
                self.served += 1
        except (Gone, TimeoutError, ConnectionError):
            pass
        except CommandError as error:
            self.dropped += 1
            self._reply(connection, ERROR, error.code, str(error))
        except BadControlFrame as error:
            self.dropped += 1
            if self.dropped == 1:
                # Log only the first: many may follow, and would fill the log. `coord status` shows the count.
                _log.warning("control: dropped a connection: %s (the first; those that follow are only counted)", error)
        except OSError as error:
            _log.debug("control: a connection broke: %s", error)
        finally:
            with self._lock:
                del self._connections[connection]
            connection.close()

    def _answer(self, connection: socket.socket, operation: str, arguments: dict[str, Any]) -> None:
        try:
            if operation in _OF_A_MEMBER and not isinstance(self._caller.view, LocalView):
                raise CommandError(f"{operation}: only a member knows; run this on its host, with --data-dir", USAGE)
            result = _OPERATIONS[operation](self, connection, **arguments)
            send_frame(connection, [DONE, result])
        except CommandError as error:
            self._reply(connection, ERROR, error.code, str(error))
        except CoordError as error:
            self._reply(connection, ERROR, self._code(error), str(error))
        except (Gone, OSError, BadControlFrame):
            raise
        except (ValueError, TypeError) as error:
            # A dict or function would raise the same for such a key or value: the command's mistake.
            self._reply(connection, ERROR, USAGE, str(error))
        except Exception as error:
            _log.exception("control: %s failed", operation)
            self._reply(connection, ERROR, FAILED, f"the node could not do this, please report it: {error!r}")

    def _code(self, error: CoordError) -> int:
        """The exit code for `error`, which tells a group without a quorum from one that was merely too slow."""
        if isinstance(error, Unavailable) and has_quorum(self._caller):
            return TIMEOUT
        return exit_code(error)

    @staticmethod
    def _reply(connection: socket.socket, *message: object) -> None:
        try:
            send_frame(connection, list(message))
        except OSError as error:
            _log.debug("control: an answer was not taken: %s", error)

    # -- operations, by the names in ARGUMENTS

    def _status(self, connection: socket.socket) -> dict[str, Any]:
        status = dataclasses.asdict(self._node.status())
        return {**status, "control": {"address": self.address.text, "served": self.served, "dropped": self.dropped}}

    def _settings(self, connection: socket.socket, timeout: float) -> dict[str, Any]:
        """The node's settings, without secrets; its release, and the protocol versions that the members speak."""
        membership = member_of(self._caller.running_loop()).core.membership
        return {
            "bind": self._bind,
            "encrypted": self._encrypted,
            "options": dataclasses.asdict(self._node.options),
            "registers": member_of(self._caller.running_loop()).registers.paxos is not None,
            "release": __version__,
            "protocol": membership.protocol,
            "speaks": {name: member.protocol for name, member in membership.members.items()},
        }

    def _get(self, connection: socket.socket, key: str, linearizable: bool, timeout: float) -> dict[str, Any] | None:
        entry = self._node.config.entry(key, linearizable=linearizable, timeout=timeout)
        return None if entry is None else dataclasses.asdict(entry)

    def _put(
        self,
        connection: socket.socket,
        key: str,
        value: Any,
        revision: int | None,
        ttl: float | None,
        timeout: float,
    ) -> int:
        config = self._node.config
        if revision is None:
            return config.put(key, value, ttl=ttl, timeout=timeout)
        return config.compare_and_set(key, value, revision=revision, ttl=ttl, timeout=timeout)

    def _delete(self, connection: socket.socket, key: str, revision: int | None, timeout: float) -> bool:
        return self._node.config.delete(key, revision=revision, timeout=timeout)

    def _ls(self, connection: socket.socket, prefix: str) -> None:
        keys = self._node.config.keys(prefix)
        for start in range(0, len(keys), _KEYS_PER_ITEM):
            send_frame(connection, [ITEM, keys[start : start + _KEYS_PER_ITEM]])

    def _items(self, connection: socket.socket, prefix: str) -> None:
        for pair in self._node.config.items(prefix):
            send_frame(connection, [ITEM, pair])

    def _watch(self, connection: socket.socket, prefix: str, from_revision: int | None, initial: bool) -> None:
        watch = self._node.config.watch(prefix, from_revision=from_revision, initial=initial, timeout=_LOOK_SECONDS)
        with watch:
            # The command sends nothing more, so a readable connection has ended, or `close` was called.
            while not wait_readable([connection.fileno()], 0.0):
                for event in watch:
                    send_frame(connection, [ITEM, dataclasses.asdict(event)])
        raise Gone

    def _history(self, connection: socket.socket, timeout: float) -> list[dict[str, Any]]:
        return [dataclasses.asdict(change) for change in self._node.cluster.history(timeout)]

    def _transfer(self, connection: socket.socket, to: str | None, timeout: float) -> str | None:
        status = self._node.status()
        if status.role not in ("leader", "client"):
            known = f"ask {status.leader!r}, which does" if status.leader else "nobody known does"
            raise CommandError(f"{status.name!r} does not lead, so it cannot hand leadership over; {known}", NOT_LEADER)
        if to is not None and to not in {member.name for member in status.members}:
            raise CommandError(f"{to!r} is no member of the group; see coord members", USAGE)
        try:
            self._node.cluster.transfer_leadership(to, timeout)
        except Unavailable as error:
            code = self._code(error)
            raise CommandError(str(error), code if code == NO_QUORUM else FAILED) from error
        return self._node.cluster.leader()

    def _member(
        self,
        connection: socket.socket,
        change: str,
        name: str,
        address: str | None,
        learner: bool,
        force: bool,
        timeout: float,
    ) -> None:
        cluster = self._node.cluster
        if change in ("add", "replace") and address is None:
            raise CommandError(f"{change} {name!r}: an address is missing, where the others reach it", USAGE)
        if change == "add":
            cluster.add(name, address or "", learner=learner, timeout=timeout)
        elif change == "replace":
            cluster.replace(name, address or "", force=force, timeout=timeout)
        elif change == "remove":
            cluster.remove(name, force=force, timeout=timeout)
        elif change == "promote":
            cluster.promote(name, timeout=timeout)
        elif change == "demote":
            cluster.demote(name, timeout=timeout)
        else:
            raise CommandError(f"there is no change {change!r}", USAGE)

    def _snapshot(self, connection: socket.socket, linearizable: bool, timeout: float) -> None:
        """The state as it is now: first its description, then its bytes. Later writes need not wait for these."""
        if linearizable:
            self._node.config.entry("coord", linearizable=True, timeout=timeout)
        description, cut = self._caller.running_loop().call(partial(cut_state, self._caller), timeout)
        send_frame(connection, [ITEM, description])
        for chunk in cut.chunks(breathe):
            for start in range(0, len(chunk), _BYTES_PER_ITEM):
                send_frame(connection, [ITEM, chunk[start : start + _BYTES_PER_ITEM]])

    def _hash(self, connection: socket.socket, timeout: float) -> dict[str, Any]:
        report: dict[str, Any] = self._caller.running_loop().call(partial(report_hashes, self._caller), timeout)
        return report

    def _locks(self, connection: socket.socket, prefix: str) -> None:
        for locks in list_locks(self._caller, prefix, _LOCKS_PER_ITEM):
            send_frame(connection, [ITEM, locks])

    def _sessions(self, connection: socket.socket, timeout: float) -> None:
        found = list_sessions(self._caller, timeout)
        for start in range(0, len(found), _SESSIONS_PER_ITEM):
            send_frame(connection, [ITEM, found[start : start + _SESSIONS_PER_ITEM]])

    def _end_session(self, connection: socket.socket, session: str, timeout: float) -> None:
        self._node.cluster.end_session(int(session, 16), timeout=timeout)

    def _transactions(self, connection: socket.socket, timeout: float) -> None:
        for status in self._node.transactions.in_doubt(timeout=timeout):
            send_frame(connection, [ITEM, dataclasses.asdict(status)])

    def _transaction(self, connection: socket.socket, id: str, timeout: float) -> dict[str, Any]:
        return dataclasses.asdict(self._node.transactions.status(id, timeout=timeout))

    def _resolve(self, connection: socket.socket, id: str, **arguments: Any) -> dict[str, Any]:
        return dataclasses.asdict(self._node.transactions.resolve(id, **arguments))

    def _register_get(self, connection: socket.socket, name: str, timeout: float) -> dict[str, Any] | None:
        entry = self._node.register(name).entry(timeout=timeout)
        return None if entry is None else {"name": name, "value": entry.value, "version": entry.version}

    def _register_set(
        self, connection: socket.socket, name: str, value: Any, version: int | None, timeout: float
    ) -> int:
        register = self._node.register(name)
        if version is None:
            return register.set(value, timeout=timeout)
        return register.compare_and_set(value, version=version, timeout=timeout)

    def _forget(self, connection: socket.socket, name: str, timeout: float) -> bool:
        return self._node.forget(name, timeout=timeout)

    def _registers(self, connection: socket.socket, prefix: str, decisions: bool, timeout: float) -> None:
        names = self._node.registers(prefix, decisions=decisions, timeout=timeout)
        for start in range(0, len(names), _KEYS_PER_ITEM):
            send_frame(connection, [ITEM, names[start : start + _KEYS_PER_ITEM]])

    def _move(self, connection: socket.socket, step: list[Any], timeout: float) -> list[Any]:
        """step: the arguments of `commands.move`. Returns the fields of a `Progress`."""
        if [type(field) for field in step] not in ([], [int, str, str, str, str]):
            raise CommandError("this is no step of a move", USAGE)
        reply = self._caller.propose(commands.move, tuple(step), timeout)
        outcome(reply, self._caller.view.config)
        return list(reply[3:])

    def _move_keys(self, connection: socket.socket, timeout: float) -> None:
        """All keys but those that belong to sessions, or are about them."""
        for key, record in self._caller.config_as_of(True, timeout).range("")[1]:
            if not record.session and not key.startswith(ENDING):
                send_frame(connection, [ITEM, [key, record.value, record.expires_at]])

    def _hold(self, connection: socket.socket, **arguments: Any) -> None:
        self._holds.serve(connection, arguments)


_OPERATIONS: dict[str, Callable[..., Any]] = {
    "status": ControlServer._status,
    "settings": ControlServer._settings,
    "get": ControlServer._get,
    "put": ControlServer._put,
    "delete": ControlServer._delete,
    "ls": ControlServer._ls,
    "items": ControlServer._items,
    "watch": ControlServer._watch,
    "history": ControlServer._history,
    "transfer": ControlServer._transfer,
    "member": ControlServer._member,
    "snapshot": ControlServer._snapshot,
    "hash": ControlServer._hash,
    "locks": ControlServer._locks,
    "sessions": ControlServer._sessions,
    "end_session": ControlServer._end_session,
    "transactions": ControlServer._transactions,
    "transaction": ControlServer._transaction,
    "resolve": ControlServer._resolve,
    "register_get": ControlServer._register_get,
    "register_set": ControlServer._register_set,
    "registers": ControlServer._registers,
    "forget": ControlServer._forget,
    "move": ControlServer._move,
    "move_keys": ControlServer._move_keys,
    "hold": ControlServer._hold,
}
assert _OPERATIONS.keys() == ARGUMENTS.keys()


def _check(request: object) -> tuple[str, dict[str, Any]]:
    """Operation and arguments of a well-formed request."""
    if not isinstance(request, list) or len(request) != 3:
        raise BadControlFrame("a request of unknown form")
    version, operation, arguments = request
    if version != VERSION:
        raise CommandError(
            f"this node takes requests of version {VERSION}, not {version!r}: use the coord command of its own release",
            USAGE,
        )
    if not isinstance(operation, str) or operation not in ARGUMENTS:
        raise BadControlFrame("a request for an unknown operation")
    wanted = ARGUMENTS[operation]
    if not isinstance(arguments, dict) or arguments.keys() != wanted.keys():
        raise BadControlFrame(f"{operation} with other arguments than {', '.join(wanted) or 'none'}")
    for name, kinds in wanted.items():
        value = arguments[name]
        # A bool is an int to python, but not to us.
        if not isinstance(value, kinds) or (isinstance(value, bool) and bool not in kinds and object not in kinds):
            raise BadControlFrame(f"{operation} with a {name} of type {type(value).__name__}")
    timeout, longest = arguments.get("timeout"), float("inf") if operation in _ENDLESS else _TIMEOUT_MAX
    if timeout is not None and not 0 <= timeout <= longest:
        raise BadControlFrame(f"{operation} with a timeout outside 0 to {longest:g}")
    return operation, arguments


def _shut(connection: socket.socket, how: int) -> None:
    try:
        connection.shutdown(how)
    except OSError:
        return  # it has ended by itself
