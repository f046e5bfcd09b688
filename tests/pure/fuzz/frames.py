"""Target `frames`: any frame from a member or a client decodes to a well-formed message or raises `BadFrame`.

The first byte selects the decoder, and whether lengths and checksums are repaired first, as a buggy or malicious sender
would do.
"""

import struct
import zlib

import msgpack

from coord._consensus.machine import command_checks
from coord._consensus.machine.commands import BadCommand
from coord._consensus.raft.batch import HEADER_BYTES as BATCH_HEADER_BYTES
from coord._consensus.raft.batch import MEMBERSHIP
from coord._consensus.raft.membership import read_membership
from coord._consensus.raft.messages import Append
from coord._consensus.wire import client_codec, peer_codec
from coord._consensus.wire import frame as frames
from coord._consensus.wire.frame import BadFrame
from pure.golden.client_samples import CLIENT_IDENTITY, FROM_CLIENT, FROM_HOME, HOME
from pure.golden.samples import COMMANDS_OF, MEMBERSHIP_SAMPLE
from pure.wire.samples import SAMPLES, B, sent

MEMBER, CLIENT, HOME_TO_CLIENT, COMMAND, MEMBERS = range(5)
#: A flag in the first byte: do not repair the frame.
AS_IT_IS = 0x80
_APPEND = 3
#: The maximum length of the error for a rejected client frame.
_TEXT_MAX = 1000
_LENGTH = struct.Struct("<I")


def seeds() -> list[bytes]:
    """Return one sample of each message and command, and a membership."""
    found = [(MEMBER, sent(message)) for message in SAMPLES.values()]
    found += [(CLIENT, client_codec.encode(CLIENT_IDENTITY, HOME.name, message)) for message in FROM_CLIENT.values()]
    found += [(HOME_TO_CLIENT, client_codec.encode(HOME, CLIENT_IDENTITY.name, m)) for m in FROM_HOME.values()]
    found += [(COMMAND, payload) for samples in COMMANDS_OF.values() for _, payload, _ in samples]
    return [bytes([reader]) + data for reader, data in [*found, (MEMBERS, MEMBERSHIP_SAMPLE.encode())]]


def run(data: bytes) -> None:
    if not data:
        return
    reader, frame = data[0] & ~AS_IT_IS, data[1:]
    if reader <= HOME_TO_CLIENT and not data[0] & AS_IT_IS:
        frame = repaired(frame)
    _READERS[reader % len(_READERS)](frame)


def repaired(frame: bytes) -> bytes:
    """Return `frame` with a correct length and correct checksums."""
    changed = bytearray(frame)
    if len(changed) < frames.HEADER_BYTES:
        return frame
    _LENGTH.pack_into(changed, 8, len(changed))
    end = len(changed)
    if changed[12] == _APPEND:
        end = min(end, frames.HEADER_BYTES + changed[13] + changed[14] + 32)
        repair_batches(changed, end)
    _LENGTH.pack_into(changed, 4, zlib.crc32(changed[8:end], zlib.crc32(changed[:4])))
    return bytes(changed)


def repair_batches(data: bytearray, at: int, most: int = 1 << 30) -> int:
    """Repair the checksums of up to `most` batches that start at offset `at`. Return the offset after them."""
    while most and at + BATCH_HEADER_BYTES <= len(data):
        end = at + BATCH_HEADER_BYTES + _LENGTH.unpack_from(data, at + 4)[0]
        if end > len(data):
            break
        _LENGTH.pack_into(data, at, zlib.crc32(data[at + 4 : end]))
        at, most = end, most - 1
    return at


def _from_member(frame: bytes) -> None:
    try:
        sender, message = peer_codec.decode(frame, B)
    except BadFrame:
        return
    meant = int.from_bytes(frame[44:52], "little")
    again = peer_codec.encode(sender, B.name, message, recipient_incarnation=meant, version=frame[3])
    assert again == frame, f"{message!r} does not encode to the original frame"
    if type(message) is Append:
        for batch in message.batches:
            if batch.kind == MEMBERSHIP and batch.count == 1:
                _members(next(batch.payloads()))


def _from_client(frame: bytes) -> None:
    try:
        sender, message = client_codec.decode_from_client(frame, HOME)
    except BadFrame as error:
        if len(str(error)) > _TEXT_MAX:
            raise AssertionError("the error is so long that an unknown peer could flood the log") from error
        return
    again = client_codec.encode(sender, HOME.name, message)
    assert client_codec.decode_from_client(again, HOME) == (sender, message)


def _from_home(frame: bytes) -> None:
    try:
        sender, message = client_codec.decode_from_member(frame, CLIENT_IDENTITY)
    except BadFrame:
        return
    again = client_codec.encode(sender, CLIENT_IDENTITY.name, message)
    assert client_codec.decode_from_member(again, CLIENT_IDENTITY) == (sender, message)


def _command(payload: bytes) -> None:
    command_checks.sender(payload)
    try:
        command = command_checks.decode(payload)
    except BadCommand:
        return
    assert command_checks.decode(msgpack.packb(command)) == command


def _members(payload: bytes) -> None:
    try:
        membership = read_membership(payload)
    except ValueError:
        return
    assert read_membership(membership.encode()) == membership
    hash(membership)
    for name in membership.members:
        # A frame must be encodable for every name that a membership accepts.
        assert len(peer_codec.encode(B, name, SAMPLES["heartbeat"])) > 0


_READERS = (_from_member, _from_client, _from_home, _command, _members)
