"""The config key through which an operator, a leader and its successor agree on a transfer.

The key includes the leader's fencing token, so a request cannot end a later term. Every write is conditional on the
key's revision, so a request is either accepted or withdrawn, but never both.

    REQUESTED -> ACCEPTED or REFUSED    written by the leader
    REQUESTED -> WITHDRAWN              written by the operator, after a timeout
    REQUESTED, ACCEPTED -> REPLACED     written by the next leader, which proves that it is alive
"""

from typing import NamedTuple

from coord._consensus.machine.commands import OWNER_BYTES_MAX, is_text

#: Followed by "NAME/TOKEN".
TRANSFERS = "coord/transfers/"

REQUESTED = "requested"
ACCEPTED = "accepted"
REFUSED = "refused"
WITHDRAWN = "withdrawn"
REPLACED = "replaced"

#: The longest time for which an operator can wait.
WAIT_SECONDS_MAX = 86_400
#: Seconds for which the key outlasts that wait.
_MARGIN_SECONDS = 10


class Transfer(NamedTuple):
    state: str
    #: The owner and the lock request of the chosen candidate. In the state REPLACED, those of the actual next leader.
    owner: str
    request: int
    #: How long the operator waits.
    seconds: int
    #: Why the leader has refused.
    reason: str = ""

    @property
    def ttl(self) -> int:
        return self.seconds + _MARGIN_SECONDS


def transfer_key(election: str, token: int) -> str:
    return f"{TRANSFERS}{election}/{token}"


def transfer_in(value: object) -> Transfer | None:
    """Return the transfer in a key's value, or None if it is malformed. Any writer can create keys under the prefix."""
    match value:
        case {"state": str(state), "owner": str(owner), "request": int(request), "seconds": int(seconds), **rest}:
            if 0 <= seconds <= WAIT_SECONDS_MAX and is_text(owner, OWNER_BYTES_MAX):
                return Transfer(state, owner, request, seconds, str(rest.get("reason", "")))
    return None
