"""Checks the permissions of the user that runs a member, even if this process runs as root."""

import contextlib
import os
import stat
import sys

from coord._host.ownership import LOCK

if sys.platform != "win32":
    import pwd


def service_user(directory: str) -> int:
    """Return the id of the user that runs the member. A Kubernetes volume belongs to root, but its files do not."""
    owner = os.stat(directory).st_uid
    with contextlib.suppress(OSError):
        return owner or os.stat(f"{directory}/{LOCK}").st_uid
    return owner


def member_may_use(directory: str, name: str, mode: int) -> bool:
    path = f"{directory}/{name}"
    found = os.stat(path)
    if stat.S_ISDIR(found.st_mode):
        mode |= os.X_OK
    # Root may use every file, so `access` proves nothing about the service's user.
    if sys.platform != "win32" and os.geteuid() == 0 and (user := service_user(directory)):
        try:
            account = pwd.getpwuid(user)
            groups = os.getgrouplist(account.pw_name, account.pw_gid)
        except KeyError:  # a container's user
            groups = []
        # Kubernetes adds the volume's group to the process, without listing it in /etc/group.
        groups.append(os.stat(directory).st_gid)
        shift = 6 if found.st_uid == user else 3 if found.st_gid in groups else 0
        return (found.st_mode >> shift) & mode == mode
    return os.access(path, mode)
