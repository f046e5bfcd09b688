"""Finds temporary directories with predictable names, which the processes of one user share."""

from __future__ import annotations

import os
import stat
import sys

if sys.platform == "win32":
    from coord._platform.files import is_private
    from coord._platform.windows_acl import current_user

    def user_id() -> int | str:
        return current_user()

    def _default_root() -> str:
        return os.environ.get("TEMP") or os.path.expanduser("~")

    def is_own_directory(found: os.stat_result) -> bool:
        return stat.S_ISDIR(found.st_mode) and not found.st_reparse_tag

    def is_own_file(descriptor: int) -> bool:
        return is_private(descriptor)

else:

    def user_id() -> int | str:
        return os.geteuid()

    def _default_root() -> str:
        return "/tmp"

    def is_own_directory(found: os.stat_result) -> bool:
        """Return whether a result of `lstat` can be a private directory of this user.

        On Windows, `lstat` shows no owner, so also check each file with `is_own_file`.
        """
        return stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & 0o077

    def is_own_file(descriptor: int) -> bool:
        """Return whether no other user can have written a file in such a directory."""
        return True


def temporary_root() -> str:
    # `tempfile.gettempdir` falls back to the project's directory, and takes a lock that a fork could inherit.
    return os.environ.get("TMPDIR") or _default_root()
