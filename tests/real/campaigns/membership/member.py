"""A member process like `real.campaigns.faults.member`, which can also change the membership and report its costs."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import coord
from coord._member.leader_tasks import LeaderTasks
from real.campaigns.child import run_child
from real.campaigns.faults.disk import FaultyDisk
from real.campaigns.faults.member import FaultyServed, start
from real.campaigns.faults.record import Recorder
from real.campaigns.membership.load import Load


class CampaignServed(FaultyServed):
    """The requests that a campaign can send to a member process."""

    def __init__(self, node: coord.Node, disk: FaultyDisk, record: str, process: str) -> None:
        super().__init__(node, disk, record, process)
        self._renewals = Renewals()

    def begin_clients(self, **settings: Any) -> None:
        recorder = Recorder(self._record, self._process)
        self._recorder = recorder
        self._clients = Load(self._node, recorder, self._record + ".errors", seed=self._process, **settings)

    def status(self) -> dict[str, Any]:
        status = self._node.status()
        return {**super().status(), "cluster_id": status.cluster_id, "members": [m.name for m in status.members]}

    def members(self) -> dict[str, dict[str, Any]]:
        """Return the members by name, according to this member."""
        return {
            member.name: {"voter": member.voter, "alive": member.alive, "incarnation": member.incarnation}
            for member in self._node.cluster.members()
        }

    def change(self, kind: str, name: str, timeout: float | None = None, **more: Any) -> None:
        """Call `cluster.add`, `promote`, `remove` or `replace`, as `kind` selects."""
        getattr(self._node.cluster, kind)(name, timeout=timeout, **more)

    def removed(self) -> bool:
        """Whether this member has stopped because it was removed."""
        failure = self._node._caller.running_loop().engine.failure
        return isinstance(failure, coord.IdentityError)

    def measurements(self) -> dict[str, Any]:
        replica = self._node._caller.running_loop().engine
        return {
            **super().measurements(),
            "turns": replica.counters.iterations,
            "frames_received": replica.counters.frames_received,
            "frames_sent": replica.counters.frames_sent,
            "lag_max": replica.counters.loop_lag_max,
            "clients": len(replica.service.clients),
            "shed": dict(replica.service.shed),
            "renewal_messages": self._renewals.messages,
            "renewals": self._renewals.sessions,
        }

    def holders(self, prefix: str, count: int) -> dict[str, list[Any]]:
        """Return the owner and token of each of the `count` numbered locks, according to this member's replica."""
        found = {}
        for number in range(count):
            name = f"{prefix}{number}"
            found[name] = [[one.owner, one.token] for one in self._node.lock(name).describe().holders]
        return found


class Renewals:
    """Counts the renewal messages that a leader receives, and the sessions in them."""

    def __init__(self) -> None:
        self.messages = self.sessions = 0
        renew, renew_all = LeaderTasks.renew, LeaderTasks.renew_all

        def count(duties: LeaderTasks, session: int, answer: Callable[[bool], None]) -> None:
            self.messages += 1
            self.sessions += 1
            renew(duties, session, answer)

        def count_all(duties: LeaderTasks, sessions: Sequence[int], answer: Callable[[dict[int, bool]], None]) -> None:
            self.messages += 1
            self.sessions += len(sessions)
            renew_all(duties, sessions, answer)

        LeaderTasks.renew = count
        LeaderTasks.renew_all = count_all


if __name__ == "__main__":
    run_child(partial(start, CampaignServed))
