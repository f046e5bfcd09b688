"""The 64-bit digests that the state hash is made of.

Each item of the state has a digest of all its fields. The digest of a table is their sum modulo 2**64, so it does not
depend on any order, and replacing an item costs one subtraction and one addition. The state hash is a digest of these
sums. It detects members that have diverged (pitfall 52), but does not protect against deliberate collisions.
"""

import struct
from hashlib import blake2b

from coord._consensus.machine.values import pack

MASK = (1 << 64) - 1

_RECORD = struct.Struct("<QQQQQH")
_DIGEST = struct.Struct("<Q")
#: A prepared hash for each kind of item, copied for each use: equal bytes of two kinds have different digests.
_RECORD_HASH = blake2b(digest_size=8, person=b"record")
_SESSION_HASH = blake2b(digest_size=8, person=b"session")
_ENDED_HASH = blake2b(digest_size=8, person=b"ended")
_LOCK_HASH = blake2b(digest_size=8, person=b"lock")
_TRANSACTION_HASH = blake2b(digest_size=8, person=b"transaction")
_STATE_HASH = blake2b(digest_size=8, person=b"state")
#: Looked up once: a record is hashed for every write.
_pack_record, _record_hasher, _number = _RECORD.pack, _RECORD_HASH.copy, _DIGEST.unpack


def record_digest(
    key: bytes, value: bytes, revision: int, created: int, version: int, session: int, expires_at: int
) -> int:
    """Return the digest of a config key and all fields of its record. `key` is UTF-8 encoded."""
    hasher = _record_hasher()
    hasher.update(_pack_record(revision, created, version, session, expires_at, len(key)) + key + value)
    digest: int = _number(hasher.digest())[0]
    return digest


def session_digest(row: tuple[object, ...]) -> int:
    """Return the digest of a live session: its attributes, low-water mark, and cached replies in sequence order."""
    hasher = _SESSION_HASH.copy()
    hasher.update(pack(row))
    return int.from_bytes(hasher.digest(), "little")


def ended_digest(session: int, index: int) -> int:
    """Return the digest for a session that ended at log index `index`."""
    hasher = _ENDED_HASH.copy()
    hasher.update(struct.pack("<QQ", session, index))
    return int.from_bytes(hasher.digest(), "little")


def lock_digest(row: tuple[object, ...]) -> int:
    """Return the digest of a lock: its permits, delays, holders and waiters, in order."""
    hasher = _LOCK_HASH.copy()
    hasher.update(pack(row))
    return int.from_bytes(hasher.digest(), "little")


def transaction_digest(row: tuple[object, ...]) -> int:
    """Return the digest of one row of two-phase commit state, such as a transaction's record."""
    hasher = _TRANSACTION_HASH.copy()
    hasher.update(pack(row))
    return int.from_bytes(hasher.digest(), "little")


def state_digest(row: tuple[object, ...]) -> int:
    """Return the state hash. It combines the summed digests of each table with scalar values such as the cluster
    time."""
    hasher = _STATE_HASH.copy()
    hasher.update(pack(row))
    return int.from_bytes(hasher.digest(), "little")
