"""A group of the processes of `real.paxos.member`."""

from pathlib import Path

from support.member_processes import Group


def group_in(directory, **options):
    group = Group(Path(directory), **options)
    for member in group.members.values():
        member.script = Path(__file__).with_name("member.py")
    return group
