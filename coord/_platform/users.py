"""The user that runs this process."""

import os
import sys


def current_user() -> str:
    """Return the user for messages: the effective user id, or the name on Windows."""
    if sys.platform == "win32":
        return os.environ.get("USERNAME", "?")
    return str(os.geteuid())


def other_owner(path: str) -> int | None:
    """Return the id of the file's owner if that is another user. Windows has no user ids, so there it returns None."""
    if sys.platform == "win32":
        return None
    owner = os.stat(path).st_uid
    return None if owner == os.geteuid() else owner
