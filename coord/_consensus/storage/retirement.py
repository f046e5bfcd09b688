"""Archives the data of a removed member, so that its host can rejoin an elastic group as a new member.

The directory itself stays, because the workers of the host keep their sockets and locks in it. A removed member only
writes a marker. The next process that locks the directory renames the data, and repeats that if it was interrupted.
"""

from collections.abc import Callable

from coord._consensus.storage import acceptor, snapshots
from coord._consensus.storage.bootstrap_record import BOOTSTRAP_FILE
from coord._consensus.storage.directory import IDENTITY, DataDirectory, StoredIdentity
from coord._consensus.storage.files import Files
from coord._consensus.storage.recovery import SEGMENT_PREFIX
from coord._text.remedies import with_remedy
from coord.errors import StorageError

#: Prefix of the files of the member that was removed last. Those of earlier members are deleted.
PREVIOUS = "previous-"
#: The marker. It names the removed incarnation and its group, so it does not apply after `coord recover`.
_MARKER = "removed"
#: Prefixes of the files that belong to one incarnation.
_DATA = (SEGMENT_PREFIX, snapshots.PREFIX, acceptor.NAME, BOOTSTRAP_FILE)


def retire(directory: DataDirectory) -> None:
    """Record that this directory's member was removed from its group. May raise OSError."""
    directory.write(_MARKER, _marker_of(directory.identity))


def is_retired(files: Files, path: str, identity: StoredIdentity) -> bool:
    """Return whether the directory records that the member `identity` was removed. May raise OSError."""
    try:
        return files.read(f"{path}/{_MARKER}", 0, 64) == _marker_of(identity)
    except FileNotFoundError:
        return False


def set_aside_if_retired(directory: DataDirectory, fingerprint: int, mint: Callable[[], int]) -> bool:
    """If the member was removed, rename its files and format the directory for a new member with the same name.

    Return whether the member was removed. Raises StorageError if the directory cannot be changed.
    """
    files, path, old = directory.files, directory.path, directory.identity
    try:
        if not is_retired(files, path, old):
            return False
        prefix = f"{PREVIOUS}{old.incarnation:016x}-"
        for name in files.names(path):
            if name.startswith(_DATA):
                files.rename(f"{path}/{name}", f"{path}/{prefix}{name}")
            elif name.startswith(PREVIOUS) and not name.startswith(prefix):
                files.unlink(f"{path}/{name}")
        directory.write(prefix + IDENTITY, old.encode())  # this also makes the new names durable
        # The marker no longer matches after this step, so the new member never sees a part of the old data.
        directory.reformat(mint(), fingerprint)
        files.unlink(f"{path}/{_MARKER}")
    except OSError as error:
        message = (
            f"Cannot archive the removed member's data in data_dir {path!r}: {error}. This machine cannot rejoin the "
            "group until the data is archived."
        )
        raise StorageError(with_remedy(message, error)) from error
    return True


def _marker_of(identity: StoredIdentity) -> bytes:
    return b"%016x %016x\n" % (identity.incarnation, identity.group_number)
