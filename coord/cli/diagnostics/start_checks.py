"""The checks of `coord doctor` that show why a member cannot start. They neither lock nor change its directory."""

import os
from contextlib import closing, suppress
from dataclasses import replace

from coord._backends.start_error import read_start_error
from coord._consensus.advice import Deployment, how_to_replace_data
from coord._consensus.storage import acceptor, snapshots
from coord._consensus.storage.directory import IDENTITY, DamagedIdentity, read_identity, refuse_foreign
from coord._consensus.storage.files import OsFiles
from coord._consensus.storage.offline import USE_OTHER_DATA, read_stopped
from coord._consensus.storage.recovery import SEGMENT_PREFIX
from coord._consensus.storage.retirement import is_retired
from coord._text.remedies import for_os_error
from coord.cli.diagnostics.checks import ERROR, PASSED, WARNING, Finding, MemberSetup
from coord.cli.output import zoned_time
from coord.errors import ConfigurationError, CoordError, IdentityError

_READ_ATTEMPTS = 4
_DATA_FILES = (SEGMENT_PREFIX, snapshots.PREFIX, acceptor.NAME)
_WHY = "A member does not start unless its log and its snapshot contain all of its data."


def check_last_start(setup: MemberSetup) -> Finding | None:
    """Return a finding if the member's last start failed."""
    failure = read_start_error(setup.data_dir)
    if failure is None:
        return None
    # The cause may have been fixed, and a service that runs doctor before each start must then be able to start.
    return Finding(
        "last start",
        ERROR if setup.is_running else WARNING,
        f"the member failed to start at {zoned_time(failure.at)}: {failure.error}",
        "The application cannot use this member until it starts, even if the application itself is running.",
        "Fix the cause of this error, and start the application. A successful start clears this finding.",
    )


def check_stopped(setup: MemberSetup) -> Finding | None:
    """Return a finding if a member has used the directory, but is not running."""
    if setup.is_running:
        return None
    with suppress(DamagedIdentity, OSError, CoordError):  # `check_directory` reports these errors
        if read_identity(OsFiles(), setup.data_dir) is not None:
            # A group that only cron uses is stopped between its runs, and a service may run doctor before each start.
            return Finding(
                "health",
                WARNING,
                f"no member is running in {setup.data_dir}, although the directory has been used",
                "The group's problems were not checked, and no job or leader function runs from this directory.",
                "If the application should be running, start it and check its log. "
                "If only commands use the group, as from cron, no action is needed.",
            )
    return None


def check_stored_peers(setup: MemberSetup) -> Finding | None:
    """Return a finding if the settings describe a single member, but the stored group has others."""
    if setup.reported is not None or setup.bind is not None or setup.peers:
        return None
    # `check_data` reports unreadable data.
    with suppress(OSError, ValueError, CoordError), closing(read_stopped(setup.data_dir)) as stopped:
        if stopped.membership is not None and (count := len(stopped.membership.members)) > 1:
            # A service may run this command before its start, and pass the addresses in its code.
            return Finding(
                "port",
                WARNING,
                f"no listen address is set, but the stored group has {count} members",
                "The other members cannot connect without it, and were not checked.",
                "Restore the member's settings, or pass its --bind and --peers to this command.",
            )
    return None


def check_data(path: str) -> Finding | None:
    """Verify the log and the snapshot as a start does. Returns None if the directory has no data that a start needs."""
    # A member may start or compact its log during a read, which looks like damage. Real damage stays the same.
    previous = None
    for _ in range(_READ_ATTEMPTS):
        before = _data_files(path)
        finding = _verify(path)
        if finding is None or finding.mark == PASSED:
            return finding
        if (finding, _data_files(path)) == previous:
            return finding
        previous = finding, before
    found = "the log and the snapshot were not verified, because a member kept changing them"
    return Finding("data", WARNING, found, _WHY, "Run this command again.")


def _verify(path: str) -> Finding | None:
    files = OsFiles()
    remedy = how_to_replace_data(Deployment.UNKNOWN)
    try:
        identity = read_identity(files, path)
        if identity is None:
            with suppress(ConfigurationError):  # the directory has no data
                refuse_foreign(files, path, remedy)
            return None
        if is_retired(files, path, identity):
            return None  # the next start archives the data without reading it
        with closing(read_stopped(path)) as stopped:
            finding = Finding("data", PASSED, f"the stored data is intact up to log index {stopped.last_index}", _WHY)
            if stopped.notes:
                fix = "Check the disk. The member can start, because the other files contain the same data."
                return replace(finding, mark=WARNING, found="; ".join(stopped.notes), fix=fix)
            return finding
    except IdentityError as error:
        return Finding("data", ERROR, str(error), _WHY, "Use the release of coord that wrote this directory.")
    except (OSError, ValueError) as error:
        cause = error.__cause__ or error
        if isinstance(cause, CoordError):
            found = str(error).removesuffix(remedy).removesuffix(USE_OTHER_DATA).rstrip()
            return Finding("data", ERROR, found, _WHY, remedy)
        fix = for_os_error(cause)
        return Finding("data", ERROR, f"the data in {path} could not be read: {cause}", "The data may be intact.", fix)


def _data_files(path: str) -> dict[str, tuple[int, int]]:
    """Return the size and the modification time of each file that a start reads."""
    found = {}
    with suppress(OSError):
        for name in os.listdir(path):
            if name == IDENTITY or name.startswith(_DATA_FILES):
                status = os.lstat(f"{path}/{name}")
                found[name] = status.st_size, status.st_mtime_ns
    return found
