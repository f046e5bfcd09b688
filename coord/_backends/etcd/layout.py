"""Defines a group's key layout in etcd, the encoding of values, and the meaning of lease ids.

Programs in other languages depend on this format, which is documented in docs/internals/etcd-backend.md.
"""

import json
import random
from base64 import b64decode, b64encode
from contextlib import suppress
from hashlib import blake2b
from typing import Any
from urllib.parse import quote

from coord._backends.etcd.kv import Pair
from coord._consensus.machine.records import KeyRecord
from coord._consensus.machine.values import decode_value, encode_value

#: A lease's purpose is encoded as its id modulo `_MODULUS`, so a key's lease shows whether the key is ephemeral.
#: A ONE_KEY lease implements the `ttl` of a single key, and is revoked by the client that replaces the key.
SESSION, ONE_KEY, OTHER = 1, 2, 3
_MODULUS = 65_521
_PACKED = b"msgpack:"
#: The prefix of all groups.
ROOT = b"/coord/"


class Layout:
    """The etcd keys and key prefixes of one group."""

    def __init__(self, group: str) -> None:
        self.group = group
        self.root = ROOT + _segment(group)
        #: Distinguishes the sequencers of different groups in one cluster.
        self.fingerprint = int.from_bytes(blake2b(self.root, digest_size=8).digest(), "big")
        #: See `coord._backends.etcd.epoch`.
        self.epoch = self.root + b"epoch"
        #: Exists while a move into this group is in progress, and blocks new sessions. Only `coord move` uses its
        #: value.
        self.moving = self.root + b"moving"
        #: Prefixes.
        self.config = self.root + b"config/"
        self.sessions = self.root + b"sessions/"
        self.locks = self.root + b"locks/"

    def key(self, key: str) -> bytes:
        """Return the etcd key for a config key or prefix."""
        return self.config + key.encode()

    def name(self, key: bytes) -> str:
        """Return the config key for an etcd key. This is the inverse of `key`."""
        return key[len(self.config) :].decode(errors="backslashreplace")

    def session(self, session: int) -> bytes:
        return self.sessions + b"%016x" % session

    def lock(self, name: str) -> bytes:
        """Return the prefix of a lock's keys. See `coord._backends.etcd.lock_state`."""
        return self.locks + _segment(name)


def _segment(name: str) -> bytes:
    return quote(name, safe=":", errors="replace").encode() + b"/"


def new_lease(purpose: int) -> int:
    """Return a random lease id that encodes `purpose`."""
    return random.SystemRandom().randrange(1, (1 << 63) // _MODULUS) * _MODULUS + purpose


def purpose_of(lease: int) -> int:
    return lease % _MODULUS


def to_json(value: Any) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def to_etcd(encoded: bytes) -> bytes:
    """Convert a value from `encode_value` to its etcd format, which is JSON unless the value contains bytes."""
    try:
        return to_json(decode_value(encoded))
    except TypeError:
        return _PACKED + b64encode(encoded)


def from_etcd(stored: bytes) -> bytes:
    """Convert a value from its etcd format. This is the inverse of `to_etcd`.

    Another program may have written the value in a different format. Such a value is decoded as a str if possible, and
    as bytes otherwise.
    """
    limit = len(stored)  # coord's limits do not apply to the writes of other programs
    with suppress(ValueError, RecursionError):
        if stored.startswith(_PACKED):
            return encode_value(decode_value(b64decode(stored[len(_PACKED) :], validate=True)), limit=limit)
        return encode_value(json.loads(stored.decode()), limit=limit)
    try:
        return encode_value(stored.decode(), limit=limit)
    except UnicodeDecodeError:
        return encode_value(stored, limit=limit)


def session_of(pair: Pair) -> int:
    """Return the id of the session that owns an ephemeral key, or 0 for any other key."""
    return pair.lease if purpose_of(pair.lease) == SESSION else 0


def record_of(pair: Pair) -> KeyRecord:
    return KeyRecord(from_etcd(pair.value), pair.revision, pair.created, pair.version, session_of(pair), 0, 0)
