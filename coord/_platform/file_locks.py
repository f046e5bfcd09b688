"""Advisory file locks, which the operating system releases when the file is closed or its process dies.

A lock belongs to one opening of a file, so two openings conflict even within a process. It never blocks reads or
writes. Unlock a file before locking it again: Windows cannot convert a lock. Close a locked file with `files.close`
or `Descriptors`. On NFS, an exclusive lock needs a file that is open for writing.
"""

import sys

if sys.platform == "win32":
    from coord._platform.windows_files import lock, unlock
else:
    from coord._platform.posix_files import lock, unlock

__all__ = ["lock", "try_lock", "unlock"]


def try_lock(descriptor: int, *, shared: bool = False) -> bool:
    """Lock the file without waiting. Return False if a conflicting lock is held. May raise OSError."""
    try:
        lock(descriptor, shared=shared)
    except BlockingIOError:
        return False
    return True
