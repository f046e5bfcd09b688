"""Checks that the calls on one register are linearizable, by searching their possible orders."""

import math
from dataclasses import dataclass

import msgpack

from coord._consensus.paxos.operations import ANY, DIFFERS, INCREMENT, LOST, OK, UNSENT, WRITES


class Violation(AssertionError):
    pass


def require(condition, message):
    if not condition:
        raise Violation(message)


@dataclass
class RecordedCall:
    key: str
    kind: int
    value: bytes
    number: int
    started_at: float
    ended_at: float = math.inf
    answer: tuple | None = None

    @property
    def is_known(self):
        return self.answer is not None and self.answer[0] != LOST


def _after(call, value, version):
    """Return the value and the highest reported version after `call`, or None if its response is impossible."""
    if call.kind not in WRITES:
        return (value, version) if call.answer[2] == value else None
    if call.kind == INCREMENT:
        total = (msgpack.unpackb(value) if value else 0) + call.number
        return (msgpack.packb(total), version) if not call.is_known or call.answer[:2] == (OK, total) else None
    assert call.number in (ANY, 0)
    if call.number == 0 and value:
        return (value, version) if call.is_known and call.answer[0] == DIFFERS else None
    if not call.is_known:
        return call.value, version
    status, reported = call.answer[:2]
    fits = status == OK and (reported > version if value or call.value else reported == 0)
    return (call.value, reported or version) if fits else None


def check(calls):
    calls = [call for call in calls if (call.answer[0] != UNSENT if call.is_known else call.kind in WRITES)]
    known = frozenset(number for number, call in enumerate(calls) if call.is_known)
    stack, seen = [(frozenset(range(len(calls))), b"", 0)], set()
    while stack:
        left, value, version = stack.pop()
        if not left & known:
            return
        first_end = min(calls[number].ended_at for number in left & known)
        for number in sorted(left, key=known.__contains__):
            after = _after(calls[number], value, version) if calls[number].started_at < first_end else None
            if after is not None and (state := (left - {number}, *after)) not in seen:
                seen.add(state)
                stack.append(state)
    raise Violation("not linearizable:\n" + "\n".join(map(repr, calls)))
