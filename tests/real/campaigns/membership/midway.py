"""Faults in the middle of a change of members: whoever leads dies, whoever joins stands still or is slow, whoever goes
does not hear of it.
"""

from __future__ import annotations

import random
from functools import partial
from typing import Any

import coord
from campaigns.membership.campaign import OPTIONS, Campaign
from campaigns.membership.harness import CampaignLab, error_of
from processes.harness import MemberGone
from support.waiting import MAX_WAIT

#: Beyond any election timeout of these groups.
STANDSTILL = 2.5
#: A sync of the disk of a joiner that is slow.
SLOW_SYNC = 0.25
WRITES = 10


def _asked_and_killed(lab: CampaignLab, kind: str, name: str, wait: float, **more: Any) -> None:
    """Ask for a change by way of a follower, kill the leader right after, and see the change through; the killed one is
    started again."""
    leader = lab.leads()
    asked = next(other for other in lab.others(leader) if other != name)
    if kind in ("add", "replace"):
        more["address"] = lab.address(name)
    with lab.deed(f"{kind} {name}, and kill -9 of {leader}, the leader, {1000 * wait:.0f} ms later", disturbs=True):
        answer = lab[asked].ask("change", kind=kind, name=name, timeout=MAX_WAIT / 2, **more)
        lab.hold(wait)
        lab.kill(leader)
        lab.again(leader)
        try:
            answer.result(MAX_WAIT)
            said = "made"
        except coord.OutcomeUnknown:
            said = "unknown"
        except MemberGone as error:
            raise AssertionError(f"{asked} was only asked, and died") from error
        lab.leads()
    members = lab[lab.leads()].call("members")
    made = name not in members if kind == "remove" else name in members
    assert made or said == "unknown", f"{kind} {name} was said to be made, and is not: {members}"
    if not made:
        lab.change(lab.leads(), kind, name, **more)
    lab.notes.append(f"{kind} {name}: {said}")


def kill_the_leader(lab: CampaignLab) -> None:
    """Right after it was asked, again and again: add, remove, replace."""
    rng = random.Random(5)
    for number in range(3):
        name = "def"[number]
        lab.newcomer(name)
        _asked_and_killed(lab, "add", name, rng.choice([0.0, 0.002, 0.01, 0.03]))
        lab.begin(name)
        lab.until_votes(name)
        lost = next(other for other in lab.others(lab.leads()) if other != name)
        with lab.deed(f"kill -9 of {lost}, and its disk", disturbs=True, member=lost):
            lab.kill(lost)
            lab[lost].wipe()
            lab.begin(lost)
        _asked_and_killed(lab, "replace", lost, rng.choice([0.0, 0.002, 0.01, 0.03]))
        lab.until_votes(lost)
        lab.progress(lab.names, 3)
        goes = next(other for other in lab.others(lab.leads()) if other != lost)
        lab.gone.add(goes)
        lab.out.add(goes)
        _asked_and_killed(lab, "remove", goes, rng.choice([0.0, 0.002, 0.01, 0.03]))
        lab.until(partial(lab[goes].call, "removed"), f"{goes} hears that it was removed")
        lab.end_of(goes)
        lab.progress(lab.names, 3)


def stop_the_joiner(lab: CampaignLab) -> None:
    """Before it votes, and again once it does. The others go on, and other changes are made meanwhile."""
    lab.newcomer("d")
    with lab.deed("add d, which stands still as soon as it has started"):
        lab.change(lab.leads(), "add", "d")
        lab["d"].start()
        lab.pause("d")
        lab.progress("abc", WRITES)
        lab.hold(STANDSTILL)
        assert not lab[lab.leads()].call("members")["d"]["voter"], "it votes, and stands still"
    lab.add("e", asked=lab.others(lab.leads() + "d")[0])
    with lab.deed("d goes on"):
        lab.resume("d")
        lab["d"].call("begin_clients", **lab.clients)
        lab.until_votes("d")
        lab.progress("d", 3)
    with lab.deed("d stands still, and votes", disturbs=True, member="d"):
        lab.pause("d")
        lab.progress("abce", WRITES)
        lab.hold(STANDSTILL)
        lab.resume("d")
    lab.progress("d", 3)


def slow_joiner(lab: CampaignLab) -> None:
    """Its disk takes its time for every sync. It joins all the same, and nobody waits for it."""
    lab.newcomer("d")
    lab["d"].settings["slow"] = SLOW_SYNC
    before = lab.acknowledged("abc")
    with lab.deed(f"add d, whose disk takes {1000 * SLOW_SYNC:.0f} ms for a sync"):
        lab.change(lab.leads(), "add", "d")
        lab.begin("d")
        lab.until_votes("d")
        lab.progress("abcd", WRITES)
    lab.notes.append(f"{lab.acknowledged('abc') - before} writes by the others meanwhile")
    lab["d"].call("disk", mode="well")


def remove_the_stopped(lab: CampaignLab) -> None:
    """One that stands still, and one that is dead. Neither hears of it; each learns when it comes back."""
    new = lab.fresh()
    lab.add(new, asked=lab.leads())
    still, dead, *_ = list(lab.others(lab.leads(), new))
    with lab.deed(f"remove {still}, which stands still", disturbs=True, member=still):
        lab.pause(still)
        lab.gone.add(still)
        lab.change(new, "remove", still)
        others = lab.others(still)
        lab.progress(others, WRITES)
        lab.resume(still)
        lab.until(lambda: lab[still].call("removed"), f"{still} learns that it was removed")
        lab.end_of(still)
    with lab.deed(f"remove {dead}, which is dead", disturbs=True, member=dead):
        lab.kill(dead)
        lab.leads()
        lab.gone.add(dead)
        lab.change(new, "remove", dead)
        lab.names = lab.others(dead)
        lab.progress(lab.names, WRITES)
        lab[dead].start()
        lab.out.add(dead)
        lab.until(lambda: lab[dead].call("removed") or lab[dead].call("figures")["refusal"], f"{dead} is told")
        why = error_of(lab[dead], "put", key="k/dead", value="by a removed one", timeout=2.0)
        assert why.startswith("IdentityError"), f"{dead} was removed, and said: {why or 'ok'}"
        lab.notes.append(f"a dead one that comes back: {why}")
        lab.kill(dead)


CAMPAIGNS = [
    Campaign("midway: kill -9 of the leader right after it was asked, 9 times", kill_the_leader),
    Campaign("midway: the joiner stands still", stop_the_joiner),
    Campaign("midway: the joiner's disk is slow", slow_joiner, options={**OPTIONS, "fsync": "thread"}),
    Campaign("midway: who is removed does not hear of it", remove_the_stopped),
]
