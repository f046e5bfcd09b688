"""Binds session owner strings to CURVE keys, and converts them to the names that users see.

A client ends its owner string with a tag that is derived from its public key. Every member can therefore check which
key a session belongs to, without any replicated state.
"""

import base64
import hashlib

from coord._consensus.wire.client_messages import INSTANCE_DIGITS

#: The length of a tag. 30 bits are enough, because only listed keys can connect, and the tag also depends on a random
#: instance, so no client can prepare a matching key.
TAG_LENGTH = 6


def shown(owner: str) -> str:
    """Return a member's or client's name, without the "~" suffix that distinguishes clients of the same name."""
    return owner.partition("~")[0]


def with_command_pid(name: str, pid: int) -> str:
    """Return the start of a `coord` command's owner string. The result must get an instance and a tag."""
    return f"{name}~{pid}"


def command_pid(owner: str) -> int | None:
    """Return the process id in the owner string of a `coord` command, or None for any other owner."""
    parts = owner.split("~")
    return int(parts[1]) if len(parts) == 3 and parts[1].isdecimal() else None


def tagged(owner: str, key: bytes) -> str:
    """Return the client's `owner` string with the tag of its public key, which is b"" for a client without a key."""
    digest = hashlib.blake2b(owner.encode(), key=key, digest_size=5, person=b"coord owner").digest()
    return owner + base64.b32encode(digest).decode().lower()[:TAG_LENGTH]


def is_tagged_for_other(owner: str, key: bytes) -> bool:
    """Return whether `owner` has a tag that does not match the public key `key`."""
    has_tag = len(owner.partition("~")[2]) > INSTANCE_DIGITS
    return has_tag and owner != tagged(owner[:-TAG_LENGTH], key)
