"""Interprets the paths that users configure, and lists their directories."""

import os

from coord._platform.interrupts import reraise_interrupt
from coord.errors import ConfigurationError

#: The files, in lower case, that Finder, Explorer and Dolphin leave in the directories that they display.
_DESKTOP_FILES = (".ds_store", ".localized", "icon\r", "thumbs.db", "desktop.ini", ".directory")
#: On a file system without extended attributes, macOS keeps those of NAME in `._NAME`, and removes both together.
_ATTRIBUTES_PREFIX = "._"


def list_directory(path: str) -> list[str]:
    """Return the sorted names in a directory, except for files that the desktop has added. May raise OSError."""
    names = sorted(os.listdir(path))
    return [name for name in names if name.lower() not in _DESKTOP_FILES and not name.startswith(_ATTRIBUTES_PREFIX)]


def without_trailing_slash(path: str) -> str:
    """Remove trailing separators, except from a root: unlike `C:/`, `C:` means that drive's working directory."""
    drive, rest = os.path.splitdrive(path)
    return drive + (rest.rstrip("/" + os.sep) or rest[:1]) or "/"


def expand_path(path: str | os.PathLike[str]) -> str:
    """Return `path` with a leading `~` or `~user` replaced by that home directory. Other paths are unchanged.

    Raises ConfigurationError if the home directory is unknown, or if the unexpanded path holds data in the working
    directory. Ignoring that data could start a second group, or reset a fence.
    """
    given = os.fspath(path)
    if given[:1] != "~":
        return given
    expanded = os.path.expanduser(given)
    if expanded == given:
        raise ConfigurationError(
            f"Cannot expand {given!r}: could not find the home directory for {given.partition('/')[0]!r}. "
            "Use an absolute path."
        )
    if _holds_data(given) and os.path.realpath(given) != os.path.realpath(expanded):
        raise ConfigurationError(
            f"The path {given!r} is ambiguous. It expands to {expanded!r}, but {os.path.abspath(given)!r}, with a "
            "literal '~' in its name, already holds data. Pass the absolute path that you intend, or stop every "
            f"process that uses the data and move the data to {expanded!r}."
        )
    return expanded


def _holds_data(path: str) -> bool:
    try:
        return bool(list_directory(path))
    except OSError as error:  # a file, an unreadable directory, or nothing
        reraise_interrupt(error)
        return os.path.exists(path)
