"""The part of the config map that belongs to coord."""

#: The prefix of coord's own keys, including those of jobs and recipes.
OWN_PREFIX = "coord/"


def omitted_under(prefix: str) -> tuple[str, ...]:
    """Return the prefixes that the application's listing of `prefix` omits: coord's own, unless `prefix` names it."""
    return (OWN_PREFIX,) if OWN_PREFIX.startswith(prefix) and prefix != OWN_PREFIX else ()
