"""Messages between proposers and acceptors. Each message is a tuple whose first item is its kind. One frame can carry
many messages.

`id` identifies one round or batch of its sender. It increases across restarts and is echoed in the responses.
"""

from collections.abc import Callable
from typing import Any

import msgpack

from coord._consensus.machine.roster import has_shape, read_roster
from coord._consensus.paxos.synod import LIMIT, is_ballot

Message = tuple[Any, ...]

#: (ROSTER, roster): the response to a frame with a different roster version, whose messages are dropped. () is the
#: roster of version 0.
ROSTER = 0
#: (PREPARE, id, key, ballot) -> (PROMISE, id, key, accepted, value, version, notes, floor, limits reached)
PREPARE, PROMISE = 1, 2
#: (ACCEPT, id, key, the fields of a cell) -> (ACCEPTED, id, key, limits reached)
ACCEPT, ACCEPTED = 3, 4
#: (REFUSED, id, key, promised): rejects a PREPARE or ACCEPT. For a FORWARD, the ballot names the member to try instead.
REFUSED = 5
#: (READ, id, key) -> (VALUE, id, key, accepted, value, version)
READ, VALUE = 6, 7
#: (FORWARD, id, key, bound, operations) -> (RESULT, id, key, ballot, value, version, results, whether others write too)
FORWARD, RESULT = 8, 9
#: (SCAN, id, prefix, after, floor) -> (KEYS, id, ((key, accepted, has a value), ...), whether there are more, floor)
SCAN, KEYS = 10, 11
#: (DROP, key, ballot): all acceptors have this tombstone.
DROP = 12
#: (COMMIT_STEP, step, transaction, order, participants, ballot, accepted, value): see
#: `coord._consensus.paxos.commit_protocol`.
COMMIT_STEP = 13

_SHAPES: dict[int, tuple[tuple[type, ...], Callable[[Message], object]]] = {
    ROSTER: ((int, tuple), lambda m: not m[1] or read_roster(m[1])),
    PREPARE: ((int, int, str, bytes), lambda m: is_ballot(m[3])),
    PROMISE: (
        (int, int, str, bytes, bytes, int, bytes, int, int),
        lambda m: is_ballot(m[3]) and 0 <= m[5] < LIMIT and 0 <= m[7] < LIMIT and _are_notes(m[6]),
    ),
    ACCEPT: (
        (int, int, str, bytes, bytes, bytes, int, bytes),
        lambda m: is_ballot(m[3]) and is_ballot(m[4]) and m[3] >= m[4] and 0 <= m[6] < LIMIT,
    ),
    ACCEPTED: ((int, int, str, int), bool),
    REFUSED: ((int, int, str, bytes), lambda m: is_ballot(m[3])),
    READ: ((int, int, str), bool),
    VALUE: ((int, int, str, bytes, bytes, int), lambda m: is_ballot(m[3])),
    FORWARD: ((int, int, str, int, tuple), lambda m: 0 <= m[3] < LIMIT and _all(m[4], int, bytes, int)),
    RESULT: ((int, int, str, bytes, bytes, int, tuple, bool), lambda m: is_ballot(m[3]) and _all(m[6], int, int)),
    SCAN: ((int, int, str, str, int), lambda m: 0 <= m[4] < LIMIT),
    KEYS: ((int, int, tuple, bool, int), lambda m: _all(m[2], str, bytes, bool) and (m[2] or not m[3])),
    DROP: ((int, str, bytes), bool),
    COMMIT_STEP: (
        (int, int, str, int, tuple, bytes, bytes, bytes),
        lambda m: is_ballot(m[5]) and is_ballot(m[6]) and set(map(type, m[4])) == {int},
    ),
}
#: Maximum length of any array in a frame.
ARRAY_MAX = 1024


def unpack(data: bytes | memoryview) -> Any:
    return msgpack.unpackb(data, use_list=False, max_array_len=ARRAY_MAX, max_map_len=0, max_ext_len=0)


def decode(body: bytes) -> tuple[int, tuple[Message, ...]]:
    """Validate a frame body and return the sender's roster version and messages. Raise ValueError if it is invalid."""
    try:
        epoch, messages = unpack(body)
        if type(epoch) is not int or type(messages) is not tuple:
            raise ValueError("a Paxos frame must contain a roster version and a list of messages")
        for message in messages:
            kinds, check = _SHAPES[message[0]]
            if tuple(map(type, message)) != kinds or not check(message):
                raise ValueError(f"malformed Paxos message of kind {message[0]}")
    except (TypeError, LookupError, msgpack.UnpackException) as error:
        raise ValueError(f"cannot decode a Paxos frame: {type(error).__name__}") from error
    return epoch, messages


def _all(rows: tuple[Any, ...], *kinds: type) -> bool:
    return all(has_shape(row, *kinds) for row in rows)


def _are_notes(data: bytes) -> bool:
    notes = unpack(data) if data else (0, ())
    return (
        has_shape(notes, int, tuple)
        and _all(notes[1], int, int, tuple)
        and all(_all(one[2], int, int) for one in notes[1])
    )
