"""Preserves file ownership when root writes to a data directory, for example under `sudo manage.py`.

Everything in a data directory is private to one user, so a single file that belongs to root would keep the service from
starting.
"""

import os
import stat
import sys

from coord._logs.logs import Log
from coord._platform.interrupts import reraise_interrupt

_log = Log("coord.host")

#: The lock file of a data directory. It is created first and never replaced, so it belongs to the service's user even
#: if the directory does not, as on a Kubernetes volume.
LOCK = "LOCK"


def keep_owner(path: str, descriptor: int | None = None) -> None:
    """Give a new file, socket or directory to the service's user, if this process runs as root.

    That user is the owner of the `LOCK` file beside it. If that file is missing or belongs to root, it is the owner of
    the parent directory.

    A failure is logged instead of raised, because root itself can still use the file.

    descriptor: the open file, if there is one. Unlike the path, the directory's owner cannot swap it for another file.
    """
    if sys.platform == "win32":
        return
    if os.geteuid() != 0:
        return
    try:
        owner = _owner_of(os.path.dirname(os.path.abspath(path)))
        if owner.st_uid == 0:
            return
        made = os.lstat(path) if descriptor is None else os.fstat(descriptor)
        # A hard link may lead to a file that is not ours to give away.
        if made.st_uid != 0 or (made.st_nlink > 1 and not stat.S_ISDIR(made.st_mode)):
            return
        if descriptor is None:
            os.lchown(path, owner.st_uid, owner.st_gid)
        else:
            os.fchown(descriptor, owner.st_uid, owner.st_gid)
    except OSError as error:
        reraise_interrupt(error)
        _log.warning(
            "Cannot change the owner of %s: %s. Run chown before starting coord there as another user.", path, error
        )


def _owner_of(directory: str) -> os.stat_result:
    try:
        lock = os.lstat(os.path.join(directory, LOCK))
    except FileNotFoundError:
        return os.stat(directory)
    return lock if lock.st_uid != 0 else os.stat(directory)
