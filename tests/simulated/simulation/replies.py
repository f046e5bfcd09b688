"""Checks every reply against an independent model of the replicated state.

Neither the model (`pure.machine.reference`) nor the command parsing here shares code with coord.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgpack

from coord._consensus.machine.limits import Limits
from coord._consensus.raft.batch import Batch
from coord.testing.process import SimProcess
from pure.machine.lock_view import locks_of
from pure.machine.reference import Reference
from simulated.simulation.truth import Truth

if TYPE_CHECKING:
    from simulated.simulation.simulator import GroupSimulation

_LIMITS = ("value_bytes", "transaction_bytes", "state_bytes", "keys", "sessions", "lock_requests", "waiters")
#: The lock commands, by opcode.
_OF_LOCKS = {48: "acquire", 49: "release", 50: "cancel", 51: "set_value", 52: "downgrade"}
_OF_LOCKS |= {55: "cache", 56: "uncache", 57: "recall", 58: "revoke"}
#: The lock commands that protocol version 4 added.
_SINCE_4 = range(55, 59)
_OK, _BAD_COMMAND, _SESSION_ENDED, _STALE = 0, 1, 2, 3


class Replies:
    def __init__(self, sim: GroupSimulation, truth: Truth) -> None:
        self._sim = sim
        self._truth = truth
        self._model = Reference(dict(zip(_LIMITS, Limits().row(), strict=True)))
        #: The highest sequence number applied in each session. A session's commands must apply in order.
        self._newest: dict[int, int] = {}
        #: (session, sequence) of the commands that were reported as failed. They must never be applied.
        self.withdrawn: set[tuple[int, int]] = set()
        #: Commands that their caller abandoned after they were sent. They may still apply, even after later commands.
        self.doubtful: set[tuple[int, int]] = set()
        #: The term of the latest copy of each command that was rejected as too new.
        self._too_new_in: dict[tuple[int, int], int] = {}
        truth.on_entry.append(self._on_entry)

    def session_in(self, payload: bytes) -> int:
        """Return the session that an expiry command refers to."""
        session: int = msgpack.unpackb(payload)[1]
        return session

    def _on_entry(self, index: int, batch: Batch, payload: bytes, outcome: Any) -> None:
        command = msgpack.unpackb(payload, use_list=False)
        told = as_told(command)
        model = self._model
        model.protocol = self._truth.machine.protocol
        model.time = max(model.time, self._truth.machine.time)
        if command[0] in _SINCE_4 and model.protocol < 4:
            if outcome != (*command[1:3], (_BAD_COMMAND, f"no operation has the number {command[0]}")):
                self._truth.fail(f"M1: entry {index}, {command}, is too new, but is answered {outcome}")
            self._truth.note("command too new")
            self._too_new_in[command[1:3]] = batch.term
            return
        expected = model.apply(index, batch.term, batch.time, told) if told else None
        if outcome != expected:
            self._truth.fail(f"M1: entry {index}, {command}, is answered {outcome}; the model says {expected}")
        self._check_locks(f"after entry {index}, {command},")
        if expected is None or expected[1] == 0:
            return
        session, sequence, reply = expected
        # An older leader can raise the version between two copies, so the error for such a write promises nothing.
        follows_raise = self._too_new_in.get((session, sequence)) == batch.term
        if (session, sequence) in self.withdrawn and reply[0] != _SESSION_ENDED and not follows_raise:
            self._truth.fail(f"{command} happened at {index}; it was reported as withdrawn")
        newest = self._newest.get(session, 0)
        if reply[0] not in (_SESSION_ENDED, _STALE) and sequence > newest:
            self._newest[session] = sequence
        elif sequence < newest and reply[0] == _OK and self._first(session, sequence):
            if (session, sequence) in self.doubtful:
                self._truth.note("given up, and done late")
                return
            self._truth.fail(f"FIFO order violated: {command} is first applied at {index}, after number {newest}")

    def _first(self, session: int, sequence: int) -> bool:
        """Return whether the command has been applied only once so far."""
        return len(self._truth.replies[session, sequence]) == 1

    def settling(self, process: SimProcess, sequence: int, reply: Any) -> None:
        """S2: a caller gets a reply that its command really produced, whichever copy was applied under any leader."""
        if reply[0] == _SESSION_ENDED:
            # Not a real reply. The session may have been given up in this same batch.
            return
        numbering = process.replica.numbering
        session = numbering.session
        if reply[0] == _STALE and sequence in numbering._open:
            self._truth.fail(
                f"S2: {process.name} gets a STALE reply for command {sequence}, but still waits for its result"
            )
        known = self._truth.replies.get((session, sequence), [])
        if reply[0] == _BAD_COMMAND and sequence in numbering._open:
            if any(other[0] == _OK for other in known):
                self._truth.fail(f"S2: {process.name} reports command {sequence} as rejected, but it has happened")
            self.withdrawn.add((session, sequence))
        if reply not in known:
            self._truth.fail(
                f"S2: {process.name} finds {reply} for number {sequence} of session {session:x}; "
                f"the committed replies are {known}"
            )

    def check_end(self) -> None:
        """Compare the final state with the model's state."""
        machine, model = self._truth.machine, self._model
        found = {key: row[:6] for key, row in machine.store.view()[1].items()}
        revision = model.changes[-1][0] if model.changes else 0
        if machine.store.revision != revision:
            self._truth.fail(f"M1: the revision at the end is {machine.store.revision}; the model says {revision}")
        names = ("value", "revision", "created", "version", "session", "expires_at")
        expected = {key: tuple(record[name] for name in names) for key, record in model.keys.items()}
        if found != expected or set(machine.sessions) != set(model.sessions):
            self._truth.fail(f"M1: the state at the end is {found}; the model says {expected}")
        self._check_locks("at the end")

    def _check_locks(self, when: str) -> None:
        """Compare holders, waiters and lock-delays after each entry, because few remain at the end of a run."""
        machine, model = self._truth.machine, self._model.locks
        found, expected = (machine.epoch, locks_of(machine.locks)), (model.epoch, model.view())
        if found != expected:
            self._truth.fail(f"M1: epoch and locks {when} are {found}; the model says {expected}")


def as_told(command: tuple[Any, ...]) -> tuple[Any, ...] | None:
    """Convert a command to the model's format. Return None for a command that changes nothing."""
    number, *fields = command
    if number == 1:
        return ("open", *fields)
    if number == 2:
        return ("expire", *fields)
    if number == 3:
        return ("tick",)
    if number == 4:
        return ("limits", fields[0], dict(zip(_LIMITS, fields[1], strict=True)))
    if number == 6:
        return ("epoch", *fields)
    if number == 16:
        return ("close", *fields)
    if number == 32:
        session, sequence, low, key, value, ephemeral, ttl, expected = fields
        compares = [] if expected == -1 else [(key, expected)]
        return ("write", session, sequence, low, compares, [("put", key, value, ephemeral, ttl)], False)
    if number == 33:
        session, sequence, low, key, expected = fields
        compares = [] if expected == -1 else [(key, expected)]
        return ("write", session, sequence, low, compares, [("delete", key)], False)
    if number == 34:
        session, sequence, low, compares, operations = fields
        wanted = [("put", *op[1:]) if op[0] == 32 else ("delete", op[1]) for op in operations]
        told = [compare[1:] if compare[0] == 1 else ("hold", *compare[1:]) for compare in compares]
        return ("write", session, sequence, low, told, wanted, True)
    if number in _OF_LOCKS:
        return (_OF_LOCKS[number], *fields)
    return None
