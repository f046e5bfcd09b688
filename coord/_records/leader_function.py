"""Marks the lock request of an `on_leader` candidate with the name of its function.

The mark follows an encoded None in the request's value. No release can decode such a value, so each of them reports
None as the leader's value, as it does without the mark. `Leadership.update_value` replaces the mark.
"""

from coord._consensus.machine.values import encode_value

_PREFIX = encode_value(None) + b"on_leader:"
_NAME_LENGTH_MAX = 200


def function_value(name: str) -> bytes:
    """Return the value for the request of a candidate whose function is called `name`."""
    return _PREFIX + name[:_NAME_LENGTH_MAX].encode(errors="replace")


def function_in(value: bytes) -> str:
    """Return the name of the function in a request's value, or "" if it has none. Any client can store any value."""
    if not value.startswith(_PREFIX):
        return ""
    return value.removeprefix(_PREFIX).decode(errors="replace")[:_NAME_LENGTH_MAX]
