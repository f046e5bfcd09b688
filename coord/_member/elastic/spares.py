"""Limits the size of an elastic group, and tracks the spare hosts that are waiting to join it."""

from coord._member.elastic.roles import EXTRA_MEMBERS
from coord._member.seeds import Seeds
from coord._member.state import ReplicaState

#: How long a host counts as a spare after its last request, in multiples of the maximum election timeout.
_COUNTS_FOR = 5
_SPARES_MAX = 4096


class Spares:
    """Tracks the hosts that this leader has rejected because the group is full."""

    def __init__(self, replica: ReplicaState, seeds: Seeds) -> None:
        self._replica, self._members_max = replica, seeds.voters + EXTRA_MEMBERS
        #: By name: when it was last rejected, oldest first.
        self._rejected_at: dict[str, float] = {}

    def has_room_for(self, name: str) -> bool:
        """Return whether the group can admit the host `name`. If not, record the host as a spare."""
        self._rejected_at.pop(name, None)
        if len(self._replica.core.membership.members) < self._members_max:
            return True
        self._rejected_at[name] = self._replica.now
        if len(self._rejected_at) > _SPARES_MAX:
            del self._rejected_at[next(iter(self._rejected_at))]
        return False

    def names(self) -> list[str]:
        """Return the names of the current spares. Any thread may call this."""
        replica = self._replica
        since = replica.now - _COUNTS_FOR * replica.options.election_timeout[1]
        members = replica.core.membership.members
        return [name for name, at in self._rejected_at.copy().items() if at >= since and name not in members]
