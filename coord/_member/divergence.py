"""Detects diverged replicas by comparing state hashes.

All members take snapshots at the same log indexes, so the hashes are compared there. A member stops if its hash differs
from the majority's (pitfall 52).
"""

from collections.abc import Mapping, Sequence

from coord._consensus.advice import how_to_replace_data
from coord._consensus.machine import commands
from coord._consensus.raft.batch import encode_entry
from coord._consensus.raft.messages import SnapshotMeta
from coord._consensus.raft.quorum import majority
from coord._member.state import ReplicaState
from coord.errors import StorageError


class DivergenceCheck:
    """Compares this member's state hash with the hashes that the other members report."""

    def __init__(self, replica: ReplicaState) -> None:
        self._replica = replica
        self._compared = 0

    def report(self, meta: SnapshotMeta) -> None:
        """Publish a snapshot's state hash to the other members through the log."""
        replica = self._replica
        if len(replica.core.voters) > 1:
            replica.outbox.add(encode_entry(commands.report_hash(replica.identity.name, meta.index, meta.state_hash)))

    def check(self) -> None:
        """Stop this member if its state has diverged, because its responses and snapshots would be wrong."""
        replica, count = self._replica, self._replica.machine.hash_report_count
        if self._compared == count:
            return
        self._compared = count
        problem = difference(replica.identity.name, replica.core.voters, replica.machine.hash_reports)
        if problem:
            remedy = how_to_replace_data(replica.deployment, replica.identity.name, replica.address)
            replica.fail(
                StorageError(
                    f"This member diverged from the majority and stopped: {problem}. Replace the member. {remedy}"
                )
            )


def difference(name: str, voters: Sequence[str], reports: Mapping[int, Mapping[str, int]]) -> str:
    """Describe the mismatch between the state hash of member `name` and the majority's hash, or return "" if there is
    none.

    `reports` holds the reported hashes. Only `voters` count towards the majority.
    """
    for index, hashes in reports.items():
        own = hashes.get(name)
        for value in set(hashes.values()):
            agreeing = sum(hashes.get(voter) == value for voter in voters)
            if own not in (None, value) and agreeing >= majority(len(voters)):
                return f"the state hash at index {index} is {own:016x}, but the majority reports {value:016x}"
    return ""
