"""Recognizes the address of an external store, which takes the place of a group's members."""

import re
from typing import Literal

type Store = Literal["etcd", "PostgreSQL"]

#: The schemes of libpq and dj-database-url. SQLAlchemy appends the name of a driver.
POSTGRES_SCHEME = re.compile(r"(?:postgres|postgresql|postgis|pgsql|timescale|timescalegis)(?:\+\w+)?://", re.I)

_LISTED_MAX = 20


def is_postgres_url(text: object) -> bool:
    return isinstance(text, str) and POSTGRES_SCHEME.match(text.lstrip()) is not None


def store_of(addresses: object) -> tuple[Store, str] | None:
    """Return the kind of store and its URL, if `addresses` is such a URL or a list with only that item."""
    url = addresses[0] if isinstance(addresses, list | tuple) and len(addresses) == 1 else addresses
    if not isinstance(url, str):
        return None
    if (url := url.strip()).startswith(("etcd://", "etcds://")):
        return "etcd", url
    return ("PostgreSQL", url) if is_postgres_url(url) else None


def listed_groups(names: list[str]) -> str:
    """Return a sentence that lists the other groups, for a user who may have mistyped a name."""
    more = f" and {len(names) - _LISTED_MAX} more" if len(names) > _LISTED_MAX else ""
    listed = ", ".join(map(repr, names[:_LISTED_MAX]))
    return f"Other groups: {listed}{more}." if names else "There are no other groups."
