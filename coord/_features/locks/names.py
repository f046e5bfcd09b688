"""The names of locks. Every form of a lock shortens a name in the same way, so that the forms exclude each other."""

import hashlib
from contextlib import suppress

from coord._consensus.machine.commands import LOCK_NAME_BYTES_MAX
from coord._features.usage.arguments import check_name


def lock_name(name: str) -> str:
    """Return the name under which the group knows a lock. Raises TypeError or ConfigurationError if it is invalid."""
    # Handles are created very often, so a plain name skips the calls.
    if type(name) is str and name.isascii() and 0 < len(name) <= LOCK_NAME_BYTES_MAX and " at 0x" not in name:
        return name
    return check_name(fitted_name(name) if isinstance(name, str) else name, "lock", LOCK_NAME_BYTES_MAX)


def fitted_name(name: str) -> str:
    """Return `name`, or its start and a digest if it is too long for a lock or is invalid Unicode.

    The start is kept because permissions match prefixes. The result must be the same in all releases, or their
    processes would not exclude each other.
    """
    with suppress(UnicodeEncodeError):  # JSON and file names can contain lone surrogates
        if len(name.encode()) <= LOCK_NAME_BYTES_MAX:
            return name
    encoded = name.encode(errors="surrogatepass")
    suffix = "~" + hashlib.sha256(encoded).hexdigest()[:32]
    return encoded[: LOCK_NAME_BYTES_MAX - len(suffix)].decode(errors="ignore") + suffix
