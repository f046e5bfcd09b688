"""Connects a starting Patroni to the group, either as a member or as a client."""

import errno
import logging
import secrets
import time
from itertools import chain
from pathlib import Path

import coord
from coord._entry_points.opening import Opened
from patroni_coord.settings import Settings

_log = logging.getLogger(__name__)
#: Timeouts in seconds for probing the group before this member starts. If all members start together, the first probe
#: gets no response, so its timeout is short.
_FIRST_PROBE, _LATER_PROBE = 2.0, 10.0
#: Timeout in seconds for one attempt to join or connect.
_ATTEMPT = 60.0
#: A file in the data directory that holds the group's id. It distinguishes a dismissal from seeds of another group.
_GROUP_ID = "patroni-group"


def connect(settings: Settings, timeout: float) -> coord.Client:
    """Return a client that runs no member. Raises the same errors as `coord.connect`."""
    own = settings.advertise or settings.bind
    addresses = settings.seeds
    if own and own not in addresses and not settings.uses_dns:
        addresses = [*addresses, own]
    return coord.connect(addresses, timeout=timeout, **settings.for_client())


def enter(settings: Settings) -> coord.Client:
    """Join or connect to the group. Blocks until the group responds, as Patroni does with every store.

    Raises the errors that a retry cannot fix.
    """
    probe_timeout, refused = _FIRST_PROBE, False
    while True:
        try:
            return _as_member_or_client(settings, probe_timeout) if settings.bind else connect(settings, _ATTEMPT)
        except (coord.Unavailable, coord.OutcomeUnknown) as error:
            _log.warning("waiting on coord: %s", error)
            refused = False
            time.sleep(1)
        except coord.IdentityError:
            # The group may have started after the probe, which then missed a dismissal or a duplicate.
            if refused:
                raise
            refused = True
        probe_timeout = _LATER_PROBE


def runs_member(handle: coord.Client) -> bool:
    """Return whether `handle` runs a member, and restarts it after failures."""
    return isinstance(handle, Opened)


def lacks_member(settings: Settings, handle: coord.Client) -> bool:
    """Return whether the member of `handle` could not start, or was dismissed. Raises CoordError if unknown."""
    if not runs_member(handle):
        return True
    if settings.voters is not None:
        return False  # it is a spare, or coord makes it join again
    # The local status needs no request to the leader, but may be stale.
    return not _lists(handle.status(), settings.name) and not _lists(_current(handle, _LATER_PROBE), settings.name)


def rejoin(settings: Settings) -> coord.Client:
    """Try once to start the member, and return its handle. Raises CoordError or OSError if it cannot start."""
    if (handle := _as_member(settings, _LATER_PROBE, join=True)) is None:
        raise coord.Unavailable(f"Member {settings.name!r} runs on another machine")
    return handle


def _as_member_or_client(settings: Settings, probe_timeout: float) -> coord.Client:
    try:
        return _as_member(settings, probe_timeout) or connect(settings, _ATTEMPT)
    except (coord.CoordError, OSError) as error:
        if not _is_disk_full(error):
            raise
        _log.error("The member cannot start: %s. Patroni continues as a client until the disk has room.", error)
    # Without a majority of other members, `enter` must try the disk again.
    if _probe(settings, _LATER_PROBE) is None:
        raise coord.Unavailable(
            "The disk is full, and the other members are not a majority. "
            "Free some space or inodes outside the data directory."
        )
    return connect(settings, _LATER_PROBE)


def _is_disk_full(error: BaseException | None) -> bool:
    if error is None:
        return False
    return getattr(error, "errno", None) in (errno.ENOSPC, errno.EDQUOT) or _is_disk_full(error.__cause__)


def _lists(group: coord.Status, name: str) -> bool:
    return any(member.name == name for member in group.members)


def _as_member(settings: Settings, probe_timeout: float, *, join: bool = False) -> coord.Client | None:
    """Start the member and return its handle. Returns None if a member of this name runs elsewhere.

    With `join`, the member never bootstraps a group.
    """
    assert settings.data_dir is not None, "bind needs it"
    directory = Path(settings.data_dir).resolve()
    arguments = settings.for_member()
    if (group := _probe(settings, probe_timeout)) is not None:
        listed = next((member for member in group.members if member.name == settings.name), None)
        if listed is None and settings.voters is None:
            _set_aside(settings, directory, group.cluster_id)
        elif listed is not None and _runs_elsewhere(settings, listed, probe_timeout):
            # As a client, Patroni reaches its own check of the name, which stops a duplicate.
            _log.error("Member %r already runs at %s, so this Patroni runs no member.", listed.name, listed.address)
            return None
    handle = coord.open(**arguments, join=join, process=settings.name, timeout=_ATTEMPT)
    try:
        group = _current(handle, _ATTEMPT)
        if settings.voters is not None:
            return handle  # it may be a spare, and coord itself sets the data of a removed member aside
        if not _lists(group, settings.name):
            raise coord.Unavailable(f"The group is reachable, but has no member {settings.name!r}")
        if not _belongs_to(directory, group.cluster_id):  # rewriting the file on a full disk would empty it
            (directory / _GROUP_ID).write_text(group.cluster_id)
    except BaseException:
        handle.stop()
        raise
    return handle


def _current(handle: coord.Client, timeout: float) -> coord.Status:
    """Return the status, including every membership change that was committed before the call."""
    handle.config.get("/", linearizable=True, timeout=timeout)
    return handle.status()


def _probe(settings: Settings, timeout: float) -> coord.Status | None:
    try:
        with connect(settings, timeout) as client:
            return _current(client, timeout)
    except coord.Unavailable:
        return None


def _runs_elsewhere(settings: Settings, listed: coord.Member, timeout: float) -> bool:
    return listed.address != (settings.advertise or settings.bind) and answers(settings, listed, timeout)


def answers(settings: Settings, member: coord.Member, timeout: float) -> bool:
    """Return whether `member` accepts a client at its address."""
    try:
        with coord.connect(member.address, timeout=timeout, **settings.for_client()) as client:
            return client.home == member.name
    except coord.Unavailable, coord.AuthenticationError, coord.IdentityError:
        return False


def _belongs_to(directory: Path, group_id: str) -> bool:
    mark = directory / _GROUP_ID
    return mark.exists() and mark.read_text() == group_id


def _set_aside(settings: Settings, directory: Path, group_id: str) -> None:
    """Move `directory` aside if it belongs to a member that this group has dismissed."""
    if _belongs_to(directory, group_id):
        if settings.seeds == [settings.advertise or settings.bind]:
            raise coord.ConfigurationError(
                "This member was dismissed, and is its own only seed, so it would bootstrap a second group. "
                "Add other members to coord.seeds, and restart Patroni."
            )
        keys = [Path(file).resolve() for file in (settings.key, settings.allowed) if file]
        for needed in chain(keys, (file.parent for file in directory.rglob("PG_VERSION"))):
            if needed.is_relative_to(directory):
                raise coord.ConfigurationError(
                    f"This member was dismissed, but its data_dir {directory} also holds {needed}, so nothing was "
                    "moved. Set coord.data_dir to an empty directory that only coord uses."
                )
        aside = directory.with_name(f"{directory.name}.dismissed-{secrets.token_hex(4)}")
        try:
            directory.rename(aside)
        except OSError as error:  # as for a mount point
            raise coord.ConfigurationError(
                f"This member was dismissed, but its data_dir cannot be moved aside: {error}. Empty it, or set "
                "coord.data_dir to a directory whose parent Patroni can write to."
            ) from error
        _log.warning("This member was dismissed, and is rejoining. Its old data is in %s, and can be deleted.", aside)
