"""Which keys a group has in etcd, how values are written there, and what the id of a lease tells.

Programs in other languages rely on all of this: docs/guides/etcd.md describes it. What must not live here: requests.
"""

from __future__ import annotations

import json
import random
from base64 import b64decode, b64encode
from contextlib import suppress
from hashlib import blake2b
from typing import Any
from urllib.parse import quote

from coord.etcd.kv import Pair
from coord.machine.records import Record
from coord.machine.values import decode_value, encode_value

#: What a lease is for, which is the remainder of its id. So a key shows whether it is ephemeral, and its value need
#: not. ONE_KEY: the `ttl` of a single key; whoever replaces the key revokes it.
SESSION, ONE_KEY, OTHER = 1, 2, 3
_MODULUS = 65_521
_PACKED = b"msgpack:"


class Layout:
    """The keys of one group."""

    def __init__(self, group: str) -> None:
        self.group = group
        self.root = b"/coord/" + _segment(group)
        #: Tells the sequencers of two groups in one cluster apart.
        self.fingerprint = int.from_bytes(blake2b(self.root, digest_size=8).digest(), "big")
        #: See `coord.etcd.epoch`.
        self.epoch = self.root + b"epoch"
        #: Exists while a move into this group is under way; no session begins then. Its value is the mover's own.
        self.moving = self.root + b"moving"
        #: Prefixes.
        self.config = self.root + b"config/"
        self.sessions = self.root + b"sessions/"
        self.locks = self.root + b"locks/"

    def key(self, key: str) -> bytes:
        """Where a key, or a prefix, of the config map is."""
        return self.config + key.encode()

    def name(self, key: bytes) -> str:
        """The reverse of `key`."""
        return key[len(self.config) :].decode(errors="backslashreplace")

    def session(self, session: int) -> bytes:
        return self.sessions + b"%016x" % session

    def lock(self, name: str) -> bytes:
        """The prefix of a lock's keys: see `coord.etcd.lock_state`."""
        return self.locks + _segment(name)


def _segment(name: str) -> bytes:
    return quote(name, safe=":", errors="replace").encode() + b"/"


def new_lease(purpose: int) -> int:
    """A random id for a lease."""
    return random.SystemRandom().randrange(1, (1 << 63) // _MODULUS) * _MODULUS + purpose


def purpose_of(lease: int) -> int:
    return lease % _MODULUS


def to_json(value: Any) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def to_etcd(encoded: bytes) -> bytes:
    """What etcd keeps for a value that `encode_value` has encoded: JSON, unless there are bytes in it."""
    try:
        return to_json(decode_value(encoded))
    except TypeError:
        return _PACKED + b64encode(encoded)


def from_etcd(stored: bytes) -> bytes:
    """The reverse of `to_etcd`. Whatever else another program has written is a str, or else bytes."""
    with suppress(ValueError, RecursionError):
        if stored.startswith(_PACKED):
            return encode_value(decode_value(b64decode(stored[len(_PACKED) :], validate=True)))
        return encode_value(json.loads(stored.decode()))
    try:
        return encode_value(stored.decode())
    except UnicodeDecodeError:
        return encode_value(stored)


def session_of(pair: Pair) -> int:
    """The session with which the key ends, or 0."""
    return pair.lease if purpose_of(pair.lease) == SESSION else 0


def record_of(pair: Pair) -> Record:
    return Record(from_etcd(pair.value), pair.revision, pair.created, pair.version, session_of(pair), 0, 0)
