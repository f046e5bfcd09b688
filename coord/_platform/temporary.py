"""Finds temporary directories with predictable names, which the processes of one user share.

Also recognizes the directories of `tempfile`.
"""

import os
import re
import stat
import sys
from pathlib import Path

from coord._platform import files
from coord._platform.interrupts import ignoring
from coord._platform.modules import imported

#: The random part of a name from `tempfile`.
_RANDOM = "[a-z0-9_]{8}"

if sys.platform == "win32":
    from coord._platform.windows_acl import current_user

    def user_id() -> int | str:
        return current_user()

    def _default_root() -> str:
        return os.environ.get("TEMP") or os.path.expanduser("~")

    def _is_own_directory(found: os.stat_result) -> bool:
        return stat.S_ISDIR(found.st_mode) and not found.st_reparse_tag

    def is_own_file(descriptor: int) -> bool:
        return files.is_private(descriptor)

else:

    def user_id() -> int | str:
        return os.geteuid()

    def _default_root() -> str:
        return "/tmp"

    def _is_own_directory(found: os.stat_result) -> bool:
        return stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & 0o077

    def is_own_file(descriptor: int) -> bool:
        """Return whether no other user can have written a file in an `own_directory`."""
        return True


def own_directory(path: str, *, create: bool = False) -> str:
    """Return `path`. Raise OSError unless it is a private directory of this user, since anyone could have created it.

    On Windows, `lstat` shows no owner, so also check each file in a shared location with `is_own_file`.
    """
    if create:
        with ignoring(FileExistsError):
            files.make_private_directory(path)
    if not _is_own_directory(os.lstat(path)):
        raise PermissionError(f"{path} is not a private directory of this user")
    return path


def temporary_root() -> str:
    # `tempfile.gettempdir` falls back to the project's directory, and takes a lock that a fork could inherit.
    return os.environ.get("TMPDIR") or _default_root()


def is_from_tempfile(directory: Path) -> bool:
    """Return whether the real path `directory` has the name and the permissions that `tempfile.mkdtemp` gives.

    Any eight letters could be the random part, as in "coordination". A prefix other than the default must therefore end
    with a separator, and counts only within the temporary directory.
    """
    root = os.fsdecode(getattr(imported("tempfile"), "tempdir", None) or temporary_root())
    is_temporary = directory.parent.is_relative_to(os.path.realpath(root))
    with ignoring(OSError):
        if re.fullmatch(f"(tmp|.*[-_.]){_RANDOM}([-.].*)?" if is_temporary else f"tmp{_RANDOM}", directory.name):
            return directory.stat().st_mode & 0o777 == 0o700
    return False
