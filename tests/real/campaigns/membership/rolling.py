"""Replaces every member of a group under load, one at a time."""

import contextlib

import coord
from real.campaigns.membership.campaign import Campaign
from real.campaigns.membership.harness import PAUSE, MembershipHarness
from real.campaigns.membership.midway import remove_the_stopped


def lead(harness: MembershipHarness, name: str) -> None:
    """Transfer the leadership until this member leads."""
    while harness.leads() != name:
        # The leader may have changed in the meantime.
        with harness.action(f"leadership handed to {name}", disturbs=True), contextlib.suppress(coord.Unavailable):
            harness[harness.leads()].call("transfer", to=name, timeout=5.0)


def restart_all(harness: MembershipHarness, first_gently: bool) -> None:
    """Restart each member from its disk, alternating between a clean stop and a kill."""
    for number, name in enumerate(harness.names):
        harness.hold(PAUSE)
        harness.restart(name, gently=first_gently == (number % 2 == 0))


def roll(harness: MembershipHarness) -> None:
    """Grow from 3 to 5 members and shrink to 3, replacing every initial member.

    Two lose their disks, one of them while it leads. The third is removed while it leads.
    """
    restart_all(harness, first_gently=True)
    leader = harness.leads()
    harness.add("d", asked=leader)
    harness.add("e", asked=harness.others(harness.leads())[0], start_first=True)
    first, second, third = "abc"
    lead(harness, second)
    harness.replace(first)
    lead(harness, second)
    harness.replace(second)
    lead(harness, third)
    harness.remove(third, asked=harness.others(third)[0])
    restart_all(harness, first_gently=False)
    harness.remove("d", asked="d")
    harness.notes.append(_check_restarts(harness, 2))
    harness.notes.append(f"members at the end: {', '.join(harness.names)}")


def roll_shortly(harness: MembershipHarness) -> None:
    """Add a member, replace a follower's disk, remove the leader, and restart the new member."""
    harness.add("d", asked=harness.others(harness.leads())[0])
    harness.replace(next(name for name in "abc" if name != harness.leads()))
    lead(harness, next(name for name in "abc" if harness[name].starts == 1))
    leader = harness.leads()
    harness.remove(leader, asked=harness.others(leader)[0])
    harness.restart("d", gently=False)
    harness.notes.append(f"members at the end: {', '.join(harness.names)}")


def roll_and_remove(harness: MembershipHarness) -> None:
    """Run `roll_shortly`, and then remove a paused member and a dead member."""
    roll_shortly(harness)
    remove_the_stopped(harness)


def _check_restarts(harness: MembershipHarness, least: int) -> str:
    """Check that a member started at least `least` times on every data directory. Returns a summary."""
    directory_starts = [
        *harness.directory_starts,
        *((name, harness[name].starts_on_directory) for name in harness.names),
    ]
    few = [name for name, starts in directory_starts if starts < least]
    assert not few, f"never restarted from their disks: {few}"
    return f"{sum(starts - 1 for _, starts in directory_starts)} restarts of {len(directory_starts)} directories"


CAMPAIGNS = [
    Campaign("rolling: 3 -> 5 -> 3, every member replaced", roll),
    Campaign("rolling, shortly, and who is removed does not hear of it", roll_and_remove, clients=2, quick=True),
]
