"""What a client's key allows it to use: keys of the config map, locks and elections.

The member that a client is attached to checks each request before it passes it on. Members may do everything. What must
not live here: the list of keys with their rights (`coord.security.keys`), the answer to a refused request
(`coord.member.clients.service`).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from coord.errors import AuthenticationError
from coord.machine import command_checks, commands
from coord.machine.sessions import ENDING
from coord.paxos.operations import WRITES

#: The name of an election's lock begins with this.
ELECTION = "election:"
#: Clients that update the same key take turns with a lock whose name begins like this: see `coord.api.config_map`.
UPDATE = "update:"
#: Whoever may use the locks that begin like this may take part in two-phase commits, and resolve those of others.
TRANSACTIONS = "coord/transactions/"
_ENDING = ENDING.encode()
READ, WRITE, LOCK, ADMIN = "read", "write", "lock", "admin"
_HOW_TO_SAY_IT = "read=PREFIX, write=PREFIX, lock=PREFIX or admin"


class Rights(NamedTuple):
    """Prefixes of what a client may use. The right to write includes the right to read."""

    #: Of keys that it may read, and of locks and elections that it may look at.
    read: tuple[str, ...]
    write: tuple[str, ...]
    #: Of locks and elections that it may use; the name of an election counts without "election:".
    lock: tuple[str, ...]
    #: Whether it may change the members, and who leads, end sessions, and move the group.
    admin: bool

    def denies(self, payload: bytes) -> str:
        """The right that a command needs and this client lacks; "" if the command is allowed. An invalid command passes
        here: the state machine refuses it."""
        if "" in self.write and "" in self.lock and (self.admin or not _may_need_admin(payload)):
            return ""
        try:
            command = command_checks.decode(payload)
        except commands.BadCommand:
            return ""
        kind = command[0]
        if kind == commands.MOVE:
            # Whoever cannot copy the keys must not close the group.
            return self._read("") if self.admin else f"move the group: {ADMIN}"
        if kind == commands.DELETE_PREFIX and ENDING.startswith(command[4]):
            return self._write(command[4]) or self._write(ENDING)
        if kind in (commands.PUT, commands.DELETE, commands.RENEW_KEY, commands.DELETE_PREFIX):
            return self._write(command[4])
        if kind in (commands.TRANSACTION, commands.COMMIT):
            compared = [self._read(one[1]) for one in command[4] if one[0] != commands.COMPARE_HOLD]
            if kind == commands.COMMIT:  # which keeps the locks that it requires from passing on
                required = [one[1] for one in command[4] if one[0] == commands.COMPARE_HOLD]
                compared += map(self._lock, [TRANSACTIONS, *required])
            return _first([*compared, *(self._write(one[1]) for one in command[5])])
        if kind in (commands.RESOLVE, commands.ACKNOWLEDGE, commands.REPORT_BRANCH):
            return self._lock(TRANSACTIONS)
        return self._lock(command[4]) if kind >= commands.ACQUIRE else ""

    def denies_question(self, question: str, arguments: tuple[Any, ...]) -> str:
        """The same for a question; see `coord.wire.client_messages.Ask`."""
        if question in ("transfer", "change"):
            return "" if self.admin else f"{question} the members: {ADMIN}"
        if question == "report":
            return "" if "" in self.read else "report on everything: an empty read prefix"
        if question == "register" and len(arguments) > 2 and type(arguments[2]) is str:
            return (self._write if arguments[1] in WRITES else self._read)(arguments[2][1:])
        if question == "stem":
            return self._lock(TRANSACTIONS)
        if question in ("transaction", "transactions"):
            return self.denies_observing(TRANSACTIONS)
        if not arguments or type(arguments[0]) is not str:
            return ""
        if question in ("get", "range", "count"):
            return self._read(arguments[0])
        return self.denies_observing(arguments[0]) if question in ("lock", "locks", "leader", "pins") else ""

    def denies_watch(self, prefix: str) -> str:
        return self._read(prefix)

    def denies_observing(self, lock: str) -> str:
        return "" if lock.removeprefix(ELECTION).startswith(self.read) else self._lock(lock)

    def _read(self, key: str) -> str:
        return "" if key.startswith((*self.read, *self.write)) else f"read {key!r}"

    def _write(self, key: str) -> str:
        if key.startswith(ENDING) and not self.admin:
            return f"end a session: {ADMIN}"
        return "" if key.startswith(self.write) else f"write {key!r}"

    def _lock(self, name: str) -> str:
        plain = name.removeprefix(ELECTION)
        if plain.startswith(self.lock) or (self.write and name.startswith(UPDATE)):
            return ""
        return f"lock {name!r}"


def _may_need_admin(payload: bytes) -> bool:
    """False if it is plain without decoding that the command is no move, and writes no key under ENDING."""
    # Only after the short form of an array, and in its own short form, is the operation the second byte.
    is_short = len(payload) > 1 and payload[0] < 0xA0 and payload[1] < 0x80
    return not is_short or payload[1] in (commands.DELETE_PREFIX, commands.MOVE) or _ENDING in payload


def not_allowed(what: str) -> AuthenticationError:
    """The error for the caller of a refused request."""
    return AuthenticationError(
        f"this client's key does not let it {what}; nothing was done. The members' list of keys says what each may do"
    )


#: Rights of a client whose line has none: the whole config map and all locks, but no change of the members.
USUAL = Rights(("",), ("",), ("",), False)
#: Rights of a client whose key was struck from the list.
NONE = Rights((), (), (), False)


def read_rights(words: Iterable[str]) -> Rights:
    """The rights at the end of a line in the list of keys. ValueError for a word that is no right."""
    found: dict[str, list[str]] = {READ: [], WRITE: [], LOCK: []}
    admin = any_said = False
    for word in words:
        kind, equals, prefix = word.partition("=")
        if kind in found and equals:
            found[kind].append(prefix)
            any_said = True
        elif word == ADMIN:
            admin = True
        else:
            raise ValueError(f"{word!r} is no right: expected {_HOW_TO_SAY_IT}")
    if not any_said:
        return USUAL._replace(admin=admin)
    return Rights(tuple(found[READ]), tuple(found[WRITE]), tuple(found[LOCK]), admin)


def _first(problems: Iterable[str]) -> str:
    return next(filter(None, problems), "")
