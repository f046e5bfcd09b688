"""Groups of Raft cores for the tests of membership changes."""

from coord._consensus.raft.membership import (
    MemberChange,
)
from coord._consensus.raft.membership_changes import Verdict
from support.raft_cluster import Cluster, Member


def ask(
    member: Member,
    kind: str,
    name: str,
    *,
    expected: int | None = None,
    learner: bool = False,
    force: bool = False,
    cluster: Cluster | None = None,
) -> Verdict:
    """Request a membership change from `member`. With a `cluster`, retry while the verdict asks for that."""
    for _ in range(100):
        index = member.core.history.latest_index if expected is None else expected
        change = MemberChange(kind, name, index, f"ipc://{name}", learner, force)
        verdict = member.core.change_members(member.now, change)
        member.work()
        if not verdict.again or cluster is None:
            return verdict
        cluster.run(member.core.settings.heartbeat)
    raise AssertionError(f"the change was never decided: {verdict}")


def group(*names: str) -> Cluster:
    """Return a group that the first name leads, in which every member's incarnation is recorded."""
    cluster = Cluster(*names)
    cluster.elect(names[0])
    cluster.run(4.0)
    assert cluster.leader().name == names[0]
    assert all(record.incarnation for record in cluster.leader().core.membership.members.values())
    return cluster


def start_joiner(cluster: Cluster, name: str, *, incarnation: int | None = None) -> Member:
    """Start a new process named `name`, which knows the current members but is not one of them."""
    others = [each for each in cluster.leader().core.membership.members if each != name]
    cluster.members[name] = Member(name, others, cluster.settings, incarnation=incarnation, now=cluster.now)
    cluster.down.discard(name)
    cluster.names = tuple(dict.fromkeys((*cluster.names, name)))
    return cluster.members[name]


def voters(member: Member) -> tuple[str, ...]:
    return member.core.voters
