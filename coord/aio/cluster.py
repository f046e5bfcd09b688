"""The asyncio API for group membership and health checks."""

from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING

from coord._concurrency.event_loops import outcome_of
from coord._coordinator import health
from coord._features import cluster
from coord._features.calls.status import LeaderChange, Member
from coord._features.problem import Problem
from coord._features.usage import guesses
from coord.aio.bridge import Bridge, spawn


class Cluster:
    """The async version of `coord.Cluster`, which documents the arguments and errors.

    A membership change may still take effect after its task is cancelled.
    """

    def __init__(self, bridge: Bridge) -> None:
        self._bridge = bridge

    @property
    def sync(self) -> cluster.Cluster:
        return self._bridge.sync.cluster

    async def members(self) -> list[Member]:
        """Return all members, sorted by name."""
        return await self._bridge.query(self.sync.members)

    async def leader(self) -> str | None:
        """Return the leader's name, or None if there is no known leader."""
        return await self._bridge.query(self.sync.leader)

    async def add(
        self, name: str, address: str, *, learner: bool = False, timeout: float | timedelta | None = None
    ) -> None:
        """Add a member that the existing members can reach at `address`."""
        await self._bridge.request(partial(self.sync.add, name, address, learner=learner), timeout)

    async def promote(self, name: str, *, timeout: float | timedelta | None = None) -> None:
        """Promote a learner to a voter."""
        await self._bridge.request(partial(self.sync.promote, name), timeout)

    async def demote(self, name: str, *, timeout: float | timedelta | None = None) -> None:
        """Demote a voter to a learner."""
        await self._bridge.request(partial(self.sync.demote, name), timeout)

    async def remove(self, name: str, *, force: bool = False, timeout: float | timedelta | None = None) -> None:
        """Remove a member."""
        await self._bridge.request(partial(self.sync.remove, name, force=force), timeout)

    async def replace(
        self, name: str, address: str, *, force: bool = False, timeout: float | timedelta | None = None
    ) -> None:
        """Replace a member that has lost its disk with a new member of the same name."""
        await self._bridge.request(partial(self.sync.replace, name, address, force=force), timeout)

    async def end_session(self, session: int, *, timeout: float | timedelta | None = None) -> None:
        """Make the group stop renewing a session, so that it expires."""
        await self._bridge.request(partial(self.sync.end_session, session), timeout)

    async def history(self, timeout: float | timedelta | None = None) -> list[LeaderChange]:
        """Return the group's leader changes, oldest first."""
        return await self._bridge.request(self.sync.history, timeout)

    async def transfer_leadership(self, to: str | None = None, timeout: float | timedelta | None = None) -> None:
        """Transfer leadership to the member `to`, or to the best follower."""
        await self._bridge.request(partial(self.sync.transfer_leadership, to), timeout)


class Health:
    """Health checks for probes. Each returns within about a second: "" on success, or the reason for the failure."""

    def __init__(self, sync: health.Health) -> None:
        """Wrap the synchronous health checks. Applications should call `Coordinator.health` instead."""
        self.sync = sync

    if not TYPE_CHECKING:  # a type checker would accept every name
        __getattr__ = guesses.health_attribute

    async def why_not_alive(self) -> str:
        """Return why the background thread is not responsive, or "" if it is. On a failure, restart the process."""
        return await outcome_of(spawn(self.sync.why_not_alive))

    async def why_not_ready(self) -> str:
        """Return why this process cannot use its group, or "" if it can."""
        return await outcome_of(spawn(self.sync.why_not_ready))

    async def why_not_raft_leader(self) -> str:
        """Return why this coordinator's member is not the group's Raft leader, or "" if it is."""
        return await outcome_of(spawn(self.sync.why_not_raft_leader))

    async def report(self) -> str:
        """Return the data for the admin page, as JSON."""
        return await outcome_of(spawn(self.sync.report))

    async def problems(self) -> list[Problem]:
        """Return the `problems` of `report`: up to 50, worst first. An outage is a problem, and raises no error."""
        return await outcome_of(spawn(self.sync.problems))
