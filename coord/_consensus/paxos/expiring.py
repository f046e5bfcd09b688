"""The stored format of a decision with a TTL: a header followed by the encoded value.

    marker 1 | ttl 8 | deadline 8 | value

Times are in nanoseconds. No encoded value starts with the marker, because msgpack leaves that byte unused. The deciding
caller may have no leader to get the cluster time from, so it writes a deadline of 0, and the leader fills it in.
"""

import struct
from typing import NamedTuple

from coord._consensus.machine.cluster_clock import TIME_MAX

_MARKER = b"\xc1"
_HEADER = struct.Struct("<cQQ")
HEADER_BYTES = _HEADER.size


class Expiring(NamedTuple):
    ttl: int
    #: Cluster time; 0: not set yet.
    deadline: int
    value: bytes

    def encode(self) -> bytes:
        return _HEADER.pack(_MARKER, self.ttl, min(self.deadline, TIME_MAX)) + self.value


def expires(stored: bytes) -> bool:
    """Return whether a stored value has a TTL."""
    return stored[:1] == _MARKER and len(stored) > HEADER_BYTES


def decode(stored: bytes) -> Expiring | None:
    """Decode a stored value into its TTL, deadline and value. Return None if it has no TTL."""
    if not expires(stored):
        return None
    _, ttl, deadline = _HEADER.unpack_from(stored)
    return Expiring(ttl, deadline, stored[HEADER_BYTES:])


def value_of(stored: bytes) -> bytes:
    """Return the encoded value, without a header."""
    return stored[HEADER_BYTES:] if expires(stored) else stored
