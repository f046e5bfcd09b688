"""The lock gate, which makes a new or recovered elastic group wait before it grants locks. Requires protocol version 3.

A new or recovered group may replace a group whose lock holders are still running. It therefore closes the gate: it
queues lock requests but grants none until the old leases have expired. A limit on session TTLs bounds this wait for the
next group.

The wait is measured in cluster time, which never runs faster than real time, so a leader change can only prolong it.
`coord._member.epoch` chooses its length, and `coord._consensus.machine.gate_commands` changes the gate.
"""

from typing import NamedTuple


class Gate(NamedTuple):
    #: The `session_ttl` of the latest leader, in nanoseconds; 0: session TTLs have no limit.
    ttl_max: int = 0
    #: Cluster time from which a tick opens the gate; 0: it is open.
    opens_at: int = 0
    #: Unix time, in seconds, at which the group started empty; 0 if it was not elastic then. For monitoring only.
    started_at: int = 0
    #: Unix time, in seconds, of the latest automatic recovery; 0 if there was none. For monitoring only.
    recovered_at: int = 0
    #: The number of automatic recoveries so far.
    recoveries: int = 0

    def remaining(self, now: int) -> int:
        """Return the nanoseconds from cluster time `now` until lock grants resume. The result is 0 only if the gate is
        already open."""
        return max(1, self.opens_at - now) if self.opens_at else 0


NO_GATE = Gate()
