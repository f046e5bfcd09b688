"""A group of real processes that run different releases."""

import os
import sys
from collections.abc import Callable
from pathlib import Path

from real.member.history import History
from support.member_processes import Group, MemberProcess
from support.safety import check_states
from support.waiting import until

#: The number of writes that a test waits for after each step, so that the step's effects are in the log by then.
WRITES = 40


class Mixed(Group):
    """A group whose members may be of different releases."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        for member in self.members.values():
            member.script = Path(__file__).with_name("member.py")
            member.forked = True


def install(member: MemberProcess, release: Path | None) -> None:
    """Stop `member` cleanly, and restart it with another release. None means the current release."""
    member.call("stop")
    member.kill()
    use(member, release)
    member.start()


def use(member: MemberProcess, release: Path | None) -> None:
    path = os.pathsep.join([str(release), *filter(None, sys.path)])
    member.prefix = [] if release is None else ["env", f"PYTHONPATH={path}"]


def wait_for(what: str, condition: Callable[[], bool], group: Group) -> None:
    """Wait for `condition`. A failure reports the protocol versions and the logs of all members."""
    try:
        until(condition, what, interval=0.02)
    except AssertionError as error:
        versions = {member.name: member.call("versions") for member in group.alive}
        error.args = ("\n".join([f"{error}; {versions}", *(member.tail() for member in group.members.values())]),)
        raise


def advertises(group: Group, name: str, version: int) -> Callable[[], bool]:
    """Return a check that the group has recorded `version` as this member's newest."""
    return lambda: bool(group.leader().call("versions")["advertised"][name] == version)


def cluster_versions(group: Group) -> set[int]:
    return {member.call("versions")["cluster"] for member in group.alive}


def check_end(group: Group, history: History) -> None:
    """Check that all replicas match and contain the acknowledged writes."""
    check_states(group.settled())
    for member in group.alive:
        found = member.call("everything")
        history.check_end({key: entry for key, entry in found.items() if not key.startswith("new/")})
