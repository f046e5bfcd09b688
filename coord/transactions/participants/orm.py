"""Recognizes the connections that an ORM keeps for each thread."""

from __future__ import annotations

import sys
from typing import Any


def is_in_use(resource: Any) -> bool:
    """Whether this is a connection of Django, or a Session, in which its thread has begun something."""
    orm: Any = sys.modules.get("sqlalchemy.orm")
    if hasattr(orm, "scoped_session") and hasattr(orm, "Session"):  # another thread may be importing it
        session = resource() if isinstance(resource, orm.scoped_session) else resource
        if isinstance(session, orm.Session):
            return bool(session.in_transaction())
    return getattr(resource, "in_atomic_block", False) is True
