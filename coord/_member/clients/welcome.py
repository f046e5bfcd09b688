"""Builds the `Welcome` message, which describes the group and the member's settings to a client."""

from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.commands import HANDED_OVER
from coord._consensus.wire.client_codec import ADDRESS_BYTES_MAX
from coord._consensus.wire.client_messages import OTHER_GROUP, ROWS_MAX, Welcome
from coord._member.joining import Joining
from coord._member.state import ReplicaState


def welcome(replica: ReplicaState, joining: Joining, group_hash: int, state: str) -> Welcome:
    """Return the response to a `Hello`."""
    core, options = replica.core, replica.options
    settings = {
        "heartbeat": int(options.heartbeat * NANOSECONDS),
        "election_timeout": int(options.election_timeout[1] * NANOSECONDS),
        "session_ttl": int(options.session_ttl * NANOSECONDS),
        "max_value_bytes": options.max_value_bytes,
        "max_transaction_bytes": options.max_transaction_bytes,
        "max_lock_requests": options.max_lock_requests,
        "max_batch_bytes": options.max_batch_bytes,
        "max_frame_bytes": options.max_frame_bytes,
        "max_client_bytes": options.max_client_bytes,
        "max_client_questions": options.max_client_questions,
    }
    if replica.seeds.voters:
        # A `session_ttl` that the group accepts from clients. The log of a new group has no limit yet.
        own = settings["session_ttl"]
        settings["ttl_max"] = min(own, replica.machine.locks.gate.ttl_max or own)
    if replica.machine.move.destination:
        settings["moved"] = 1
        # A member of 0.12.0 sends only "moved", and does not retract it when it reopens before the handover.
        settings["closed"] = 1
    if replica.machine.move.stage == HANDED_OVER:
        settings["handed_over"] = 1
    members = [] if state == OTHER_GROUP else members_of(replica, joining)
    return Welcome(
        *(group_hash, state, core.leader or "", core.term, members),
        *(core.membership.protocol, settings, replica.machine.applied_index),
    )


def members_of(replica: ReplicaState, joining: Joining) -> list[tuple[str, str, bool]]:
    """Return (name, address, voter) for each member.

    An address is left empty if it exceeds the clients' length limit.
    """
    found, members = joining.peers(), replica.core.membership.members
    addresses = {name: found.get(name, record.address) for name, record in members.items()}
    fitting = {name for name, address in addresses.items() if len(address.encode()) <= ADDRESS_BYTES_MAX}
    return [(name, addresses[name] if name in fitting else "", members[name].voter) for name in members][:ROWS_MAX]
