"""Encodes, decodes and validates the messages between a client and its attached member.

Frames have the common header (`coord._consensus.wire.frame`), with kinds from 32 up:

- From a client: the sender's name is the client's owner string, and its incarnation is a random number. The fingerprint
  and group number are 0 in Hello, and copied from Welcome in all other messages. The recipient is the attached member's
  name, or "" for any member at the address.
- From a member: the sender is the member, and the recipient is the client's name and incarnation. The term is always 0.

The body is one msgpack array of the message's fields: strings, bytes, integers, bools, None and arrays of these. Maps
and arrays longer than ROWS_MAX are not allowed. A client's message has at most MESSAGE_BYTES_MAX bytes, unless it
carries commands or the value of a register. Decoding creates only the objects that the message's kind allows, so a
small frame cannot expand into many objects.
"""

import zlib
from collections.abc import Callable
from dataclasses import dataclass, fields
from functools import lru_cache
from operator import attrgetter
from typing import Any, NamedTuple

import msgpack

from coord._consensus.machine.commands import KEY_BYTES_MAX, LOCK_NAME_BYTES_MAX, LOCK_VALUE_BYTES_MAX, OWNER_BYTES_MAX
from coord._consensus.machine.replies import is_reply
from coord._consensus.machine.values import pack
from coord._consensus.raft.membership import ANY, NAME_BYTES_MAX
from coord._consensus.wire.client_messages import (
    CACHED,
    CLIENT,
    FRAME,
    GONE,
    HELD,
    INLINE_ENTRY_BYTES_MAX,
    OPEN,
    OVER,
    QUERY,
    QUERY_TIMEOUT_MS_MAX,
    REASON_BYTES_MAX,
    REASONS,
    REFERRALS_MAX,
    REVOKED,
    ROWS_MAX,
    STATUSES,
    SUBMIT,
    WAITING,
    WATCH,
    WELCOMES,
    Alive,
    Attach,
    AttachResponse,
    Busy,
    Bye,
    ClientMessage,
    CommandResults,
    Declined,
    Hello,
    HolderUpdate,
    InlineQueryRequest,
    InlineSubmit,
    LeaderUpdate,
    LockUpdate,
    LongQueryRequest,
    Observe,
    QueryRequest,
    QueryResponse,
    Renew,
    Renewed,
    RenewedWithAge,
    Replies,
    Submit,
    Taken,
    Unwatch,
    WatchAck,
    WatchRequest,
    WatchUpdate,
    Welcome,
)
from coord._consensus.wire.frame import (
    CRC,
    CRC_END,
    CRC_START,
    FRAME_BYTES_MAX,
    HEADERS_KEPT,
    KIND_AT,
    NUMBER_LIMIT,
    PREAMBLE_CRCS,
    BadFrame,
    Header,
    Identity,
    common_header,
    read_header,
    same_cluster,
)
from coord._consensus.wire.frame_templates import FrameTemplate
from coord._consensus.wire.version import OLDEST

#: The kinds that belong to this module.
_FIRST_KIND, _LAST_KIND = 32, 95
UNSIGNED_MAX = (1 << 64) - 1
SIGNED_MAX = NUMBER_LIMIT - 1
#: The maximum length of a member's address.
ADDRESS_BYTES_MAX = 300
QUERY_NAME_BYTES_MAX = 32
#: The maximum number of arguments of a query. Each can be as long as a key, which is enough for any address.
ARGUMENTS_MAX = 16
ARGUMENT_BYTES_MAX = KEY_BYTES_MAX
SETTINGS_MAX = 64
#: How deep the arrays of an answer may be nested.
_DEPTH_MAX = 4
_SCALARS = frozenset((int, str, bytes, bool, type(None)))
#: The maximum size of a client's frame without commands. The group's settings limit frames with commands.
MESSAGE_BYTES_MAX = 64 << 10
#: The maximum size of a body without a long array: a query with the largest arguments, plus a margin.
_PLAIN_BYTES_MAX = ARGUMENTS_MAX * ARGUMENT_BYTES_MAX + 1024
#: A body of this size briefly needs less than a megabyte to decode, however its arrays are nested.
_HARMLESS_BYTES = 256


class ClientEnvelope(NamedTuple):
    """A decoded message and its sender."""

    sender: Identity
    message: Any


# ---------------------------------------------------------------------------------------------------------------------
# Fields. Each reader returns the validated field, or raises ValueError.

_Read = Callable[[Any], Any]


def _shown(field: Any) -> str:
    """Abbreviate `field` for a log message. An unknown peer can send megabytes of data, and `repr` could quadruple that
    size."""
    if type(field) in (str, bytes):
        return repr(field[:40])
    return "an array" if type(field) is tuple else repr(field)


def _number(high: int = SIGNED_MAX, low: int = 0) -> _Read:
    def read(field: Any) -> Any:
        if type(field) is not int or not low <= field <= high:
            raise ValueError(f"{_shown(field)} is not an integer from {low} to {high}")
        return field

    return read


def _text(most: int, least: int = 1) -> _Read:
    def read(field: Any) -> Any:
        if type(field) is not str or not least <= len(field) <= most or len(field.encode()) > most:
            raise ValueError(f"{_shown(field)} is not a string of {least} to {most} bytes")
        return field

    return read


def _bytes(most: int = FRAME_BYTES_MAX) -> _Read:
    def read(field: Any) -> Any:
        if type(field) is not bytes or len(field) > most:
            raise ValueError(f"expected a bytes value of at most {most} bytes, got {type(field).__name__}")
        return field

    return read


def _flag(field: Any) -> Any:
    if type(field) is not bool:
        raise ValueError(f"{_shown(field)} is not a bool")
    return field


def _one_of(*words: str) -> _Read:
    def read(field: Any) -> Any:
        if type(field) is not str or field not in words:
            raise ValueError(f"{_shown(field)} is not one of {words}")
        return field

    return read


def _optional(read: _Read) -> _Read:
    return lambda field: None if field is None else read(field)


def _row(*readers: _Read) -> _Read:
    """Return a reader for an array of fixed length. `readers` must return their fields unchanged."""

    def read(field: Any) -> Any:
        if type(field) is not tuple or len(field) != len(readers):
            raise ValueError(f"{_shown(field)} does not have {len(readers)} fields")
        for at, reader in enumerate(readers):
            reader(field[at])
        return field

    return read


def _list(reader: _Read, most: int = ROWS_MAX) -> _Read:
    def read(field: Any) -> Any:
        if type(field) is not tuple or len(field) > most:
            raise ValueError(f"{_shown(field)} is not a list of at most {most} items")
        return list(map(reader, field))

    return read


def _reply(field: Any) -> Any:
    if not is_reply(field):
        raise ValueError(f"{_shown(field)} is not a valid reply")
    return field


def _argument(field: Any) -> Any:
    if type(field) is bool or (type(field) is int and abs(field) <= UNSIGNED_MAX):
        return field
    if type(field) in (str, bytes) and len(field if type(field) is bytes else field.encode()) <= ARGUMENT_BYTES_MAX:
        return field
    raise ValueError(f"{_shown(field)} is not a valid query argument")


_argument_list = _list(_argument, ARGUMENTS_MAX)


def _arguments(field: Any) -> Any:
    return tuple(_argument_list(field))


def _long_arguments(field: Any) -> Any:
    return tuple(_list(lambda one: one if type(one) is bytes else _argument(one), ARGUMENTS_MAX)(field))


def _plain(field: Any, depth: int = 0) -> Any:
    """Validate the value of a `QueryResponse`, which may contain only scalars and arrays of limited depth."""
    if type(field) is tuple and depth < _DEPTH_MAX:
        if not _SCALARS.issuperset(map(type, field)):
            for part in field:
                _plain(part, depth + 1)
    elif type(field) not in _SCALARS:
        raise ValueError(f"an answer contains an unexpected {type(field).__name__} at depth {depth}")
    return field


def _settings(field: Any) -> Any:
    rows = _list(_row(_text(64), _number()), SETTINGS_MAX)(field)
    settings = dict(rows)
    if len(settings) != len(rows):
        raise ValueError("the message contains a duplicate setting")
    return settings


_id, _count, _unsigned = _number(low=1), _number(), _number(UNSIGNED_MAX)
_session = _number(UNSIGNED_MAX, 1)
_key_or_none = _text(KEY_BYTES_MAX, 0)
_name = _text(NAME_BYTES_MAX)
_lock_name = _text(LOCK_NAME_BYTES_MAX)
_query_fields = _count, _text(QUERY_NAME_BYTES_MAX), _arguments, _flag, _count, _number(QUERY_TIMEOUT_MS_MAX)
_position = _row(_count, _key_or_none, _flag)
_members = _list(_row(_name, _text(ADDRESS_BYTES_MAX, 0), _flag))
_replies = _list(_row(_count, _reply))
_locks = _list(_row(_id, _one_of(HELD, CACHED, REVOKED, WAITING, GONE), _count, _count, _flag))
_keys = _list(_row(_text(KEY_BYTES_MAX), _optional(_bytes()), _count, _count, _count, _unsigned, _count))
_holder = _optional(_row(_text(OWNER_BYTES_MAX), _count, _bytes(LOCK_VALUE_BYTES_MAX), _count))


# ---------------------------------------------------------------------------------------------------------------------
# Kinds.


@dataclass(slots=True, frozen=True, eq=False, repr=False)
class _ClientKind:
    number: int
    build: Callable[..., ClientMessage]
    #: All of the message's fields, as one tuple.
    values: Callable[[Any], tuple[Any, ...]]
    readers: tuple[_Read, ...]


def _kind(number: int, message: type[Any], *readers: _Read) -> _ClientKind:
    names = [field.name for field in fields(message)]
    assert len(names) == len(readers), message
    assert _FIRST_KIND <= number <= _LAST_KIND, number

    def values(value: Any) -> tuple[Any, ...]:
        return tuple([getattr(value, name) for name in names])

    # attrgetter returns a tuple only for two or more names.
    return _ClientKind(number, message, attrgetter(*names) if len(names) > 1 else values, readers)


#: Kind numbers are permanent. A new message must use a new number.
_FROM_CLIENT: dict[int, _ClientKind] = {
    kind.number: kind
    for kind in (
        _kind(32, Hello, _unsigned, _one_of(CLIENT)),
        _kind(33, Bye),
        _kind(34, Submit, _unsigned, _count, _list(_bytes())),
        _kind(35, Attach, _session, _count, _list(_count)),
        _kind(36, Renew, _session, _count),
        _kind(37, QueryRequest, *_query_fields),
        _kind(38, WatchRequest, _count, _key_or_none, _position),
        _kind(39, Observe, _count, _lock_name),
        _kind(40, WatchAck, _count, _position),
        _kind(41, Unwatch, _count),
        _kind(42, Alive, _text(128), _count, _count),
        _kind(
            43,
            LongQueryRequest,
            _count,
            _text(QUERY_NAME_BYTES_MAX),
            _long_arguments,
            _flag,
            _count,
            _number(QUERY_TIMEOUT_MS_MAX),
        ),
        _kind(44, InlineSubmit, _session, _bytes(INLINE_ENTRY_BYTES_MAX)),
        _kind(45, InlineQueryRequest, *_query_fields, _session),
    )
}
_FROM_MEMBER: dict[int, _ClientKind] = {
    kind.number: kind
    for kind in (
        _kind(
            64,
            Welcome,
            *(_unsigned, _one_of(*WELCOMES), _text(NAME_BYTES_MAX, 0), _count, _members),
            *(_number(255, 1), _settings, _count),
        ),
        _kind(65, LeaderUpdate, _text(NAME_BYTES_MAX, 0), _count, _members),
        _kind(66, Taken, _unsigned, _count, _flag),
        _kind(67, Replies, _session, _count, _replies),
        _kind(68, AttachResponse, _session, _count, _one_of(OPEN, OVER), _replies, _locks, _count, _flag),
        _kind(69, LockUpdate, _session, _count, _count, _locks),
        _kind(70, Renewed, _session, _count, _flag, _count, _count),
        _kind(71, QueryResponse, _count, _count, _one_of(*STATUSES), _plain),
        _kind(72, WatchUpdate, _count, _position, _position, _keys),
        _kind(73, HolderUpdate, _count, _count, _holder),
        _kind(74, Busy, _one_of(FRAME, SUBMIT, QUERY, WATCH), _unsigned, _one_of(*REASONS)),
        _kind(75, RenewedWithAge, _session, _count, _flag, _count, _count, _count),
        _kind(76, CommandResults, _session, _count, _count, _locks, _replies, _unsigned, _count),
        _kind(
            77,
            Declined,
            *(_unsigned, _text(REASON_BYTES_MAX, 0), _flag, _unsigned, _list(_text(ADDRESS_BYTES_MAX), REFERRALS_MAX)),
        ),
    )
}
_KIND_OF: dict[type[Any], _ClientKind] = {
    kind.build: kind  # type: ignore[misc]
    for kind in (*_FROM_CLIENT.values(), *_FROM_MEMBER.values())
}
SUBMIT_KIND = _KIND_OF[Submit].number
INLINE_SUBMIT_KIND = _KIND_OF[InlineSubmit].number
_LONG_QUERY_KIND = _KIND_OF[LongQueryRequest].number
HELLO_KIND = _KIND_OF[Hello].number
_DECLINED_KIND = _KIND_OF[Declined].number
#: Messages whose last field is a long list of plain values.
_LONG = (_KIND_OF[Submit].number, _KIND_OF[Attach].number)


# ---------------------------------------------------------------------------------------------------------------------
# Frames.


def kind_number(frame: bytes) -> int:
    """Return the kind number in the frame's header without validating it, or -1 if the frame is too short."""
    return frame[KIND_AT] if len(frame) > KIND_AT else -1


def is_client_kind(number: int) -> bool:
    """Return whether this module decodes messages of kind `number`."""
    return _FIRST_KIND <= number <= _LAST_KIND


def is_sender(name: str) -> bool:
    """Return whether `name` is a valid sender name: either a member name, or a client name followed by "~" and an
    instance ID."""
    return name.isascii() and name.isprintable() and " " not in name and 0 < len(name) <= NAME_BYTES_MAX


def encode(
    sender: Identity,
    recipient: str,
    message: ClientMessage,
    *,
    recipient_incarnation: int = ANY,
    version: int = OLDEST,
) -> bytes:
    """Encode `message` as a frame. `recipient` is a name, or "" for any member at the address.

    The caller must pass valid fields. A field that the decoder would reject does not always raise an exception here.
    """
    message_type: type = type(message)
    values = _KIND_OF[message_type].values(message)
    if type(message) is Welcome:
        values = tuple([tuple(value.items()) if type(value) is dict else value for value in values])
    return template_for(message_type, sender, recipient, recipient_incarnation, version).write(pack(values))


@lru_cache(HEADERS_KEPT)
def template_for(
    message: type[Any], sender: Identity, recipient: str, recipient_incarnation: int = ANY, version: int = OLDEST
) -> FrameTemplate:
    """Return the template that turns the packed fields of a `message` into a frame."""
    return FrameTemplate(version, common_header(_KIND_OF[message].number, sender, recipient, recipient_incarnation, 0))


def decode_from_client(frame: bytes, receiver: Identity) -> ClientEnvelope:
    """Decode a client's frame for the member `receiver`. Only a Hello may have a fingerprint of 0.

    Raises BadFrame, and never another error, if the frame is damaged, invalid or addressed to another recipient.
    """
    if len(frame) > MESSAGE_BYTES_MAX and kind_number(frame) not in (SUBMIT_KIND, _LONG_QUERY_KIND):
        raise BadFrame("length", f"the frame is too long ({len(frame)} bytes) for a message without commands")
    return _decode(frame, receiver, from_member=False)


def decode_from_member(frame: bytes, receiver: Identity) -> ClientEnvelope:
    """Decode a member's frame for the client `receiver`, with the same errors as `decode_from_client`. Before the first
    Welcome, `receiver.fingerprint` is 0 and frames of any group are accepted."""
    return _decode(frame, receiver, from_member=True)


def _decode(frame: bytes, receiver: Identity, *, from_member: bool) -> ClientEnvelope:
    header = read_header(frame, receiver.max_version)
    view = memoryview(frame)
    if zlib.crc32(view[CRC_END:], PREAMBLE_CRCS[header.version]) != CRC.unpack_from(frame, CRC_START)[0]:
        raise BadFrame("checksum", "the checksum does not match the frame's contents")
    kind = _check_header(header, receiver, from_member)
    try:
        values = _unpack(view[header.body :], kind)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise BadFrame("field", f"the message body is not valid msgpack: {error}") from error
    if type(values) is not tuple or len(values) != len(kind.readers):
        raise BadFrame("field", f"a message of kind {kind.number} must have {len(kind.readers)} fields")
    try:
        message = kind.build(*[read(value) for read, value in zip(kind.readers, values, strict=True)])
    except ValueError as error:
        raise BadFrame("field", f"invalid message of kind {kind.number}: {error}") from error
    return ClientEnvelope(header.sender, message)


@lru_cache(HEADERS_KEPT)
def _check_header(header: Header, receiver: Identity, from_member: bool) -> _ClientKind:
    """Return the kind of the message. Raises BadFrame unless `receiver` accepts a frame with this header."""
    version, number, sender, recipient, recipient_incarnation, term, _ = header
    kind = (_FROM_MEMBER if from_member else _FROM_CLIENT).get(number)
    if kind is None:
        raise BadFrame("kind", f"message kind {number} is not valid in this direction")
    if not is_sender(sender.name) or sender.incarnation == ANY:
        raise BadFrame("sender", f"invalid sender name {sender.name!r} or incarnation {sender.incarnation}")
    introduces = (number == HELLO_KIND and not sender.fingerprint) or number == _DECLINED_KIND
    if not introduces and receiver.fingerprint and not same_cluster(sender, receiver):
        raise BadFrame("cluster", f"the sender ({sender}) is not in the receiver's group ({receiver})")
    if recipient not in ("", receiver.name) or recipient_incarnation not in (ANY, receiver.incarnation):
        raise BadFrame(
            "recipient",
            f"the frame is addressed to {recipient!r}, incarnation {recipient_incarnation:016x}, "
            f"but was received by {receiver}",
        )
    if sender.max_version < version or term:
        raise BadFrame(
            "field", f"invalid term {term} or version {version} (the sender's newest version is {sender.max_version})"
        )
    return kind


def _unpack(body: memoryview, kind: _ClientKind) -> Any:
    if kind.number in _FROM_MEMBER:  # a member is trusted
        longest = ROWS_MAX
    elif kind.number in _LONG:
        if len(body) > _HARMLESS_BYTES:
            return _unpack_long(body, len(kind.readers))
        longest = ROWS_MAX
    elif len(body) > _PLAIN_BYTES_MAX + MESSAGE_BYTES_MAX * (kind.number in (_LONG_QUERY_KIND, INLINE_SUBMIT_KIND)):
        raise ValueError(f"the body is too long ({len(body)} bytes) for this kind of message")
    else:
        longest = ARGUMENTS_MAX
    return msgpack.unpackb(body, use_list=False, max_array_len=longest, max_map_len=0, max_ext_len=0)


def _unpack_long(body: memoryview, count: int) -> Any:
    """Unpack `count` fields. The last field must be a list, and no other field may be an array."""
    unpacker = msgpack.Unpacker(read_size=1, max_buffer_size=len(body), max_array_len=0, max_map_len=0, max_ext_len=0)
    unpacker.feed(body)
    if unpacker.read_array_header() != count:
        raise ValueError(f"expected {count} fields")
    values = [unpacker.unpack() for _ in range(count - 1)]
    rows = unpacker.read_array_header()
    if rows > ROWS_MAX:
        raise ValueError(f"a list of {rows} items is too long")
    values.append(tuple([unpacker.unpack() for _ in range(rows)]))
    if unpacker.tell() != len(body):
        raise ValueError("there is extra data after the last field")
    return tuple(values)
