"""The part of the config map that belongs to coord."""

from coord._consensus.names import OWN_PREFIX


def omitted_under(prefix: str) -> tuple[str, ...]:
    """Return the prefixes that the application's listing of `prefix` omits: coord's own, unless `prefix` names it."""
    return (OWN_PREFIX,) if OWN_PREFIX.startswith(prefix) and prefix != OWN_PREFIX else ()
