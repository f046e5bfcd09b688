"""Recognizes the address of an external store, which takes the place of a group's members."""

from __future__ import annotations

import re
from typing import Literal

Store = Literal["etcd", "PostgreSQL"]

#: The schemes of libpq and dj-database-url. SQLAlchemy appends the name of a driver.
POSTGRES_SCHEME = re.compile(r"(?:postgres|postgresql|postgis|pgsql|timescale|timescalegis)(?:\+\w+)?://", re.I)


def is_postgres_url(text: object) -> bool:
    return isinstance(text, str) and POSTGRES_SCHEME.match(text.lstrip()) is not None
