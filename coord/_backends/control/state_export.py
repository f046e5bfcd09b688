"""Exports the state hashes or the full state of a running member. These functions run on the loop thread."""

from dataclasses import dataclass
from hashlib import blake2b
from typing import Any

import msgpack

from coord._consensus.machine.state_snapshot import StateCapture
from coord._consensus.raft.membership import Membership
from coord._features.calls.caller import Caller
from coord._member.replica import member_of

FORMAT_VERSION = 1


@dataclass(slots=True, frozen=True)
class BackupMetadata:
    """The metadata of a backup file."""

    group: str
    #: Fingerprint and number of the group, 32 hexadecimal digits.
    cluster_id: str
    #: Name of the member that the state is from.
    member: str
    index: int
    term: int
    #: Cluster time, nanoseconds.
    time: int
    membership: Membership
    membership_index: int
    size: int
    sha256: bytes
    state_hash: int

    def encode(self) -> bytes:
        row = [FORMAT_VERSION, self.group, self.cluster_id, self.member, self.index, self.term, self.time]
        row += [self.membership.encode(), self.membership_index, self.size, self.sha256, self.state_hash]
        encoded: bytes = msgpack.packb(row)
        return encoded

    @property
    def digest(self) -> str:
        """A digest that uniquely identifies this backup."""
        return blake2b(self.encode(), digest_size=16, person=b"coord saved").hexdigest()


def report_hashes(caller: Caller) -> dict[str, Any]:
    """Return the current state hash and the hashes that all members have reported. Call this on the loop thread."""
    replica = member_of(caller.running_loop())
    membership, machine, identity = replica.core.membership, replica.machine, replica.identity
    return {
        "name": caller.name,
        "group": caller.group,
        "cluster_id": identity.cluster_id,
        "members": list(membership.members),
        "voters": [name for name, member in membership.members.items() if member.voter],
        "applied_index": machine.applied_index,
        "state_hash": f"{machine.state_hash:016x}",
        "reports": [
            [index, {name: f"{value:016x}" for name, value in reported.items()}]
            for index, reported in sorted(machine.hash_reports.items())
        ],
    }


def snapshot_state(caller: Caller) -> tuple[bytes, StateCapture]:
    """Return the encoded backup metadata and a snapshot of this member's current state. Call it on the loop thread.

    The code that writes the file must fill in the size and sha256.
    """
    replica = member_of(caller.running_loop())
    core, machine, identity = replica.core, replica.machine, replica.identity
    cut, index = machine.capture(), machine.applied_index
    membership_index, membership = core.history.at(index)
    saved = BackupMetadata(
        group=caller.group,
        cluster_id=identity.cluster_id,
        member=caller.name,
        index=index,
        term=core.log.term_at(index) or 0,
        time=machine.time,
        membership=membership,
        membership_index=membership_index,
        size=0,
        sha256=b"",
        state_hash=cut.state_hash,
    )
    return saved.encode(), cut
