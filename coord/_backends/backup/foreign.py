"""Lets a group's only member continue after another installation's backup was restored over its data directory.

The copy gets the identity of the member that it replaced. From then on it is an ordinary restored directory, which
`coord._backends.backup.rollback` recovers, and clients see only that their session has expired.
"""

from contextlib import closing
from dataclasses import replace

from coord._backends.backup.new_group import mint
from coord._consensus.storage import position
from coord._consensus.storage.directory import StoredIdentity, read_identity, write_identity
from coord._consensus.storage.files import OsFiles
from coord._consensus.storage.offline import open_stopped
from coord._platform.interrupts import ignoring
from coord.errors import IdentityError
from coord.options import Options


def is_foreign_copy(path: str, own: StoredIdentity) -> bool:
    """Return whether `path` has an unused copy of another member that was configured like the member `own`."""
    with ignoring(OSError, ValueError, IdentityError):
        found = read_identity(OsFiles(), path)
        return (
            found is not None
            and found.incarnation != own.incarnation
            and (found.group, found.name, found.fingerprint) == (own.group, own.name, own.fingerprint)
            and position.is_copy(path)
        )
    return False


def take_over(path: str, own: StoredIdentity, options: Options) -> bool:
    """Give a foreign copy the identity `own`. Return False, and change nothing, if it comes from a larger group.

    Blocks on the disk. Raises OSError and the errors of `open_stopped`.
    """
    with closing(open_stopped(path, mint=mint, segment_bytes=options.wal_segment_bytes)) as stopped:
        if stopped.identity.incarnation == own.incarnation:
            return True  # another process on this host acquired the directory lock first
        if stopped.membership is None or list(stopped.membership.members) != [own.name]:
            return False
        # The mark comes first, so that no member starts on the foreign log under this identity.
        position.mark_restored(path)
        write_identity(OsFiles(), path, replace(own, has_log=True))
    return True
