"""Faults during a membership change: a killed leader, a paused or slow joiner, and a removed member that is down."""

import random
from functools import partial
from typing import Any

import coord
from real.campaigns.membership.campaign import OPTIONS, Campaign
from real.campaigns.membership.harness import MembershipHarness, error_of
from support.member_processes import MemberGone
from support.waiting import MAX_WAIT

#: The length of a pause in seconds, which exceeds every election timeout of these groups.
STANDSTILL = 2.5
#: The duration of each sync on a slow joiner's disk, in seconds.
SLOW_SYNC = 0.25
WRITES = 10


def _asked_and_killed(harness: MembershipHarness, kind: str, name: str, wait: float, **more: Any) -> None:
    """Request a change through a follower, kill and restart the leader `wait` seconds later, and finish it."""
    leader = harness.leads()
    asked = next(other for other in harness.others(leader) if other != name)
    if kind in ("add", "replace"):
        more["address"] = harness.address(name)
    with harness.action(
        f"{kind} {name}, and kill -9 of {leader}, the leader, {1000 * wait:.0f} ms later", disturbs=True
    ):
        answer = harness[asked].ask("change", kind=kind, name=name, timeout=MAX_WAIT / 2, **more)
        harness.hold(wait)
        harness.kill(leader)
        harness.again(leader)
        try:
            answer.result(MAX_WAIT)
            said = "made"
        except coord.OutcomeUnknown:
            said = "unknown"
        except MemberGone as error:
            raise AssertionError(f"{asked} died although it only forwarded the change") from error
        harness.leads()
    members = harness[harness.leads()].call("members")
    made = name not in members if kind == "remove" else name in members
    assert made or said == "unknown", f"{kind} {name} reported success, but had no effect: {members}"
    if not made:
        harness.change(harness.leads(), kind, name, **more)
    harness.notes.append(f"{kind} {name}: {said}")


def kill_the_leader(harness: MembershipHarness) -> None:
    """Kill the leader right after each of a series of add, replace and remove requests."""
    rng = random.Random(5)
    for number in range(3):
        name = "def"[number]
        harness.newcomer(name)
        _asked_and_killed(harness, "add", name, rng.choice([0.0, 0.002, 0.01, 0.03]))
        harness.begin(name)
        harness.until_votes(name)
        lost = next(other for other in harness.others(harness.leads()) if other != name)
        with harness.action(f"kill -9 of {lost}, and loss of its disk", disturbs=True, member=lost):
            harness.kill(lost)
            harness[lost].wipe()
            harness.begin(lost)
        _asked_and_killed(harness, "replace", lost, rng.choice([0.0, 0.002, 0.01, 0.03]))
        harness.until_votes(lost)
        harness.progress(harness.names, 3)
        goes = next(other for other in harness.others(harness.leads()) if other != lost)
        harness.gone.add(goes)
        harness.out.add(goes)
        _asked_and_killed(harness, "remove", goes, rng.choice([0.0, 0.002, 0.01, 0.03]))
        harness.until(partial(harness[goes].call, "removed"), f"{goes} learns that it was removed")
        harness.end_of(goes)
        harness.progress(harness.names, 3)


def stop_the_joiner(harness: MembershipHarness) -> None:
    """Pause a joiner before and after it becomes a voter. The others keep serving, and can add another member."""
    harness.newcomer("d")
    with harness.action("add d, which is paused as soon as it has started"):
        harness.change(harness.leads(), "add", "d")
        harness["d"].start()
        harness.pause("d")
        harness.progress("abc", WRITES)
        harness.hold(STANDSTILL)
        assert not harness[harness.leads()].call("members")["d"]["voter"], "the paused joiner became a voter"
    harness.add("e", asked=harness.others(harness.leads() + "d")[0])
    with harness.action("d is resumed"):
        harness.resume("d")
        harness["d"].call("begin_clients", **harness.clients)
        harness.until_votes("d")
        harness.progress("d", 3)
    with harness.action("d is paused while it is a voter", disturbs=True, member="d"):
        harness.pause("d")
        harness.progress("abce", WRITES)
        harness.hold(STANDSTILL)
        harness.resume("d")
    harness.progress("d", 3)


def slow_joiner(harness: MembershipHarness) -> None:
    """A member with slow syncs still joins, and the others do not wait for it."""
    harness.newcomer("d")
    harness["d"].settings["slow"] = SLOW_SYNC
    before = harness.acknowledged("abc")
    with harness.action(f"add d, whose disk takes {1000 * SLOW_SYNC:.0f} ms for a sync"):
        harness.change(harness.leads(), "add", "d")
        harness.begin("d")
        harness.until_votes("d")
        harness.progress("abcd", WRITES)
    harness.notes.append(f"{harness.acknowledged('abc') - before} writes by the others meanwhile")
    harness["d"].call("disk", mode="well")


def remove_the_stopped(harness: MembershipHarness) -> None:
    """Remove a paused member and a dead member. Each learns of its removal when it returns."""
    new = harness.fresh()
    harness.add(new, asked=harness.leads())
    still, dead, *_ = list(harness.others(harness.leads(), new))
    with harness.action(f"remove {still}, which is paused", disturbs=True, member=still):
        harness.pause(still)
        harness.gone.add(still)
        harness.change(new, "remove", still)
        others = harness.others(still)
        harness.progress(others, WRITES)
        harness.resume(still)
        harness.until(lambda: harness[still].call("removed"), f"{still} learns that it was removed")
        harness.end_of(still)
    with harness.action(f"remove {dead}, which is dead", disturbs=True, member=dead):
        harness.kill(dead)
        harness.leads()
        harness.gone.add(dead)
        harness.change(new, "remove", dead)
        harness.names = harness.others(dead)
        harness.progress(harness.names, WRITES)
        harness[dead].start()
        harness.out.add(dead)
        harness.until(
            lambda: harness[dead].call("removed") or harness[dead].call("measurements")["refusal"],
            f"{dead} learns that it was removed or refused",
        )
        why = error_of(harness[dead], "put", key="k/dead", value="by a removed one", timeout=2.0)
        assert why.startswith("IdentityError"), f"a write on the removed member {dead} gave: {why or 'ok'}"
        harness.notes.append(f"a dead one that comes back: {why}")
        harness.kill(dead)


CAMPAIGNS = [
    Campaign("midway: kill -9 of the leader right after it was asked, 9 times", kill_the_leader),
    Campaign("midway: the joiner stands still", stop_the_joiner),
    Campaign("midway: the joiner's disk is slow", slow_joiner, options={**OPTIONS, "fsync": "thread"}),
    Campaign("midway: who is removed does not hear of it", remove_the_stopped),
]
