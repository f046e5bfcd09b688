"""Host-level behaviour of an elastic group's member: declining clients, handling removal, and leaving the group."""

import os
from contextlib import suppress
from functools import partial

from coord._backends import presence
from coord._backends.member import before_final_step
from coord._client.loop import Loop
from coord._consensus.storage.directory import DataDirectory
from coord._consensus.storage.retirement import retire
from coord._consensus.storage.seen_group import record_seen_group
from coord._consensus.wire.client_codec import ADDRESS_BYTES_MAX
from coord._consensus.wire.client_messages import REASON_BYTES_MAX, REFERRALS_MAX, Declined
from coord._consensus.wire.frame import group_hash
from coord._coordinator.health import why_not_accepting, why_not_ready
from coord._logs.logs import Log
from coord._member.replica import Replica, member_of
from coord.errors import CoordError

_log = Log("coord.host")


def serve_host(replica: Replica, loop: Loop, directory: DataDirectory, group: str) -> None:
    """Install the elastic group hooks on a newly created member."""
    replica.service.declined = partial(_declined, replica, group_hash(group))
    replica.service.readiness = lambda: why_not_accepting(loop) or why_not_ready(replica)
    loop.at_end.append(partial(_retire_if_removed, replica, directory, os.getpid()))
    presence.record_left(directory.path, False)


def leave_if_unused(loop: Loop, directory: str, timeout: float, end_session: bool) -> None:
    """Leave the group, unless another process on this host is still running and will take over the member.

    Blocks for less than `timeout` seconds. If `end_session` is true, the member first closes its own session, which it
    could not do after its removal.
    """
    if timeout <= 0 or not loop.running or presence.is_in_use(directory):
        return
    seconds = before_final_step(timeout)
    deadline, replica = loop.clock() + seconds, member_of(loop)
    elastic = replica.elastic
    assert elastic is not None
    with suppress(CoordError):  # a member ends when it learns of its removal
        if end_session:
            loop.call(replica.close_session, seconds)
        loop.call(partial(elastic.leave, seconds), seconds)
        loop.when(lambda: elastic.has_left or None, deadline)
        core = replica.core
        if loop.call(lambda: core.belonged and not core.removed and len(core.membership.members) > 1, 0.0):
            _log.warning(
                "%s: could not leave its group before stopping. If a majority is still running, the group will "
                "replace this member.",
                loop.name,
            )
    presence.record_left(directory, True)


def _declined(replica: Replica, hashed_group: int) -> Declined | None:
    """Return a `Declined` message for a client, or None if this member has the group's data and can serve clients."""
    if replica.identity.group_number and not replica.freshness.is_blank:
        return None
    discovery = replica.discovery
    reason = "it is a spare" if discovery.spare else why_not_ready(replica) or "it is catching up"
    known = (*replica.joining.peers().values(), *discovery.member_addresses())
    addresses = [address for address in dict.fromkeys(known) if 0 < len(address.encode()) <= ADDRESS_BYTES_MAX]
    return Declined(
        hashed_group,
        reason.encode(errors="replace")[:REASON_BYTES_MAX].decode(errors="ignore"),
        discovery.spare,
        replica.identity.group_number or discovery.found_group,
        addresses[:REFERRALS_MAX],
    )


def _retire_if_removed(replica: Replica, directory: DataDirectory, pid: int) -> None:
    """Mark the data directory as retired if its member was removed from the group.

    This runs when the member ends, while it still holds the directory lock. It also runs in a forked child, which must
    not write.
    """
    if os.getpid() != pid or not replica.core.removed or directory.lost():
        return
    try:
        record_seen_group(directory.files, directory.path)
        retire(directory)
    except OSError as error:
        # The next start learns of the removal again.
        _log.warning("%s: cannot record its removal in %s: %s", replica.identity.name, directory.path, error)
