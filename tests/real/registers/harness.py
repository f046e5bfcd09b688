"""A group of the processes of `registers.member`."""

from __future__ import annotations

from pathlib import Path

from processes.harness import Group


def group_in(folder, **options):
    group = Group(Path(folder), **options)
    for member in group.members.values():
        member.script = Path(__file__).with_name("member.py")
    return group
