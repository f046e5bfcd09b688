"""A read-only coordinator that serves data from a stopped member's data directory, or from PostgreSQL's tables.

The read operations work on it without modification.

It has no background thread and no connection to a group. Calls that need either raise ClosedError.
"""

import math
from collections.abc import Sequence
from datetime import timedelta
from typing import cast

from coord._client.view import ConfigReader, GroupView, LockFacts, SessionRow
from coord._consensus.machine.state_machine import Machine
from coord._consensus.raft.membership import Membership
from coord._consensus.storage.directory import StoredIdentity
from coord._coordinator.coordinator import Coordinator
from coord._features.calls.caller import Caller
from coord._features.calls.status import Member, Status
from coord._features.config.config_map import ConfigMap
from coord._member import queries
from coord._reporting.sessions import session_rows
from coord.options import Options


class StoredView:
    """The part of `LocalView` that lists keys, locks and sessions."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine

    def group_time(self) -> int:
        return self.machine.time

    def lock_names(self, prefix: str) -> list[str]:
        return self.machine.locks.names(prefix)

    def locks(self, names: Sequence[str], timeout: float | None = None) -> list[tuple[str, LockFacts]]:
        return [(name, queries.lock(self, name)) for name in names]

    def sessions(self, timeout: float) -> list[SessionRow]:
        return session_rows(self.machine)


class _StoredCaller(Caller):
    is_current = False

    def config_as_of(
        self,
        linearizable: bool,
        timeout: float | timedelta | None,
        max_age: float | timedelta | None = None,
        min_revision: int | None = None,
    ) -> ConfigReader:
        if linearizable and not self.is_current:
            self.running_loop()
        return cast(StoredView, self.view).machine.store


class StoredCoordinator(Coordinator):
    """A coordinator that serves reads from `machine`. They are linearizable only if that state `is_current`."""

    def __init__(
        self, identity: StoredIdentity, membership: Membership, machine: Machine, *, is_current: bool = False
    ) -> None:
        caller = _StoredCaller(identity.name, identity.group, Options(), self.status)
        caller.view = cast(GroupView, StoredView(machine))
        caller.is_current = is_current
        super().__init__(caller)
        self.config = ConfigMap(caller)
        self.identity, self.membership, self.machine = identity, membership, machine

    def status(self) -> Status:
        """Return the status of a member that has no leader and no contact with other members."""
        identity, index = self.identity, self.machine.applied_index
        return Status(
            name=identity.name,
            group=identity.group,
            cluster_id=f"{identity.fingerprint:016x}{identity.group_number:016x}",
            role="stopped",
            term=0,
            leader=None,
            commit_index=index,
            applied_index=index,
            last_index=index,
            first_index=index,
            state_hash=f"{self.machine.state_hash:016x}",
            members=tuple(
                Member(name, record.address, record.voter, False, 0, 0, math.inf, record.incarnation)
                for name, record in self.membership.members.items()
            ),
            quorum_ok=False,
            loop_lag=0.0,
            started_at=0.0,
        )
