"""Every member of a group is replaced, one after the other, while it works."""

from __future__ import annotations

import contextlib

import coord
from campaigns.membership.campaign import Campaign
from campaigns.membership.harness import PAUSE, CampaignLab
from campaigns.membership.midway import remove_the_stopped


def lead(lab: CampaignLab, name: str) -> None:
    """Have this member lead."""
    while lab.leads() != name:
        # Somebody else may have come to lead meanwhile.
        with lab.deed(f"leadership handed to {name}", disturbs=True), contextlib.suppress(coord.Unavailable):
            lab[lab.leads()].call("transfer", to=name, timeout=5.0)


def restart_all(lab: CampaignLab, first_gently: bool) -> None:
    """Each from its disk, stopped and killed by turns."""
    for number, name in enumerate(lab.names):
        lab.hold(PAUSE)
        lab.restart(name, gently=first_gently == (number % 2 == 0))


def roll(lab: CampaignLab) -> None:
    """3 -> 5 -> 3 members; the disks of two are lost, the leader's among them, the third goes as it leads."""
    restart_all(lab, first_gently=True)
    leader = lab.leads()
    lab.add("d", asked=leader)
    lab.add("e", asked=lab.others(lab.leads())[0], start_first=True)
    first, second, third = "abc"
    lead(lab, second)
    lab.replace(first)
    lead(lab, second)
    lab.replace(second)
    lead(lab, third)
    lab.remove(third, asked=lab.others(third)[0])
    restart_all(lab, first_gently=False)
    lab.remove("d", asked="d")
    lab.notes.append(_lives(lab, 2))
    lab.notes.append(f"members at the end: {', '.join(lab.names)}")


def roll_shortly(lab: CampaignLab) -> None:
    """A new member, the disk of a follower, then the leader goes; and a restart of who came last."""
    lab.add("d", asked=lab.others(lab.leads())[0])
    lab.replace(next(name for name in "abc" if name != lab.leads()))
    lead(lab, next(name for name in "abc" if lab[name].starts == 1))
    leader = lab.leads()
    lab.remove(leader, asked=lab.others(leader)[0])
    lab.restart("d", gently=False)
    lab.notes.append(f"members at the end: {', '.join(lab.names)}")


def roll_and_remove(lab: CampaignLab) -> None:
    """And who is removed does not hear of it."""
    roll_shortly(lab)
    remove_the_stopped(lab)


def _lives(lab: CampaignLab, least: int) -> str:
    """Every directory there was has been started on more than once."""
    lives = [*lab.lives, *((name, lab[name].starts_on_directory) for name in lab.names)]
    few = [name for name, starts in lives if starts < least]
    assert not few, f"never restarted from their disks: {few}"
    return f"{sum(starts - 1 for _, starts in lives)} restarts of {len(lives)} directories"


CAMPAIGNS = [
    Campaign("rolling: 3 -> 5 -> 3, every member replaced", roll),
    Campaign("rolling, shortly, and who is removed does not hear of it", roll_and_remove, clients=2, quick=True),
]
