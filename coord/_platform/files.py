"""Durable and owner-only files on every operating system. The docstrings in `posix_files` define the behaviour.

All functions may raise OSError. If another process may rename or remove a file, open it with `open_file`, or pass that
function to `io.open` as the `opener`. On Windows, any other open file makes those operations fail.
"""

import io
import os
import sys
from typing import IO, Any

if sys.platform == "win32":
    from coord._platform import windows_files as _system
else:
    from coord._platform import posix_files as _system

#: Flags for `open_file`. Each is 0 on a system that lacks it.
NO_FOLLOW: int = getattr(os, "O_NOFOLLOW", 0)
NO_BLOCK: int = getattr(os, "O_NONBLOCK", 0)
NO_ATIME: int = getattr(os, "O_NOATIME", 0)

open_file = _system.open_file
close = _system.close
read_at = _system.read_at
write_at = _system.write_at
write_all = _system.write_all
allocate = _system.allocate
sync = _system.sync
sync_directory = _system.sync_directory
replace = _system.replace
remove = _system.remove

make_private_directory = _system.make_private_directory
is_private = _system.is_private
is_write_protected = _system.is_write_protected
describe_access = _system.describe_access
restrict_command = _system.restrict_command


def open_stream(path: str, flags: int, mode: str, **options: Any) -> IO[Any]:
    """Open a file with `open_file` and exactly these flags. `mode` and `options` are those of `open`."""
    # If `open` fails, it closes its opener's file descriptor, but not one that it was passed.
    return io.open(path, mode, opener=lambda *_: open_file(path, flags), **options)


def read_bytes(path: str, limit: int = -1) -> bytes:
    """Return a file's contents, or only the first `limit` bytes."""
    with io.open(path, "rb", opener=open_file) as file:
        return file.read(limit)
