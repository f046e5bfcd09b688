"""Finds out whether a group has registers, which a backup or a move would leave behind.

A roster of acceptors does not prove that. A read also creates one.
"""

from coord._backends.control.client import MARGIN_SECONDS, ControlClient
from coord._backends.control.errors import CommandError
from coord._consensus.machine.roster import Roster
from coord._consensus.paxos.engine import has_stored_writes
from coord._consensus.storage.offline import StoppedDirectory


def may_have_registers(client: ControlClient, timeout: float, *, is_local: bool = False) -> bool:
    """Return False if a group with a roster is known to have no registers. `is_local` accepts one acceptor's copy."""
    has_writes = client.call("settings", timeout).get("has_register_writes")
    if has_writes or (is_local and has_writes is not None):
        return bool(has_writes)
    try:
        return any(
            client.rows(
                "registers", reply_timeout=timeout + MARGIN_SECONDS, prefix="", decisions=decisions, timeout=timeout
            )
            for decisions in (False, True)
        )
    except CommandError:
        if is_local:  # the backup must not need a quorum, so the caller's advice applies
            return True
        raise


def stopped_may_have_registers(stopped: StoppedDirectory, roster: Roster) -> bool:
    """Return whether a stopped member stores register writes, or would not know of any because it is a learner."""
    if roster.epoch and not roster.is_acceptor((stopped.identity.name, stopped.identity.incarnation)):
        return True
    return has_stored_writes(map(bytes, stopped.acceptor))
