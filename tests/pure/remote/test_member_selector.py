"""Where a client looks for a home: in which order, how soon, and what it says when there is none."""

from __future__ import annotations

import random
from itertools import pairwise

from coord.remote.member_selector import (
    BACKOFF_MAX,
    FAILBACK_MAX,
    FAILBACK_MIN,
    HELLO_RETRY_SECONDS,
    STAGGER,
    MemberSelector,
)
from support.waiting import MAX_WAIT

TCP = [f"tcp://10.0.0.{number}:7400" for number in range(1, 6)]
IPC = "ipc:///run/coord"


def dialled(homes: MemberSelector, now: float) -> list[str]:
    homes.poll(now)
    return list(homes.dialled)


def test_this_host_first_then_the_others_at_random() -> None:
    seconds = set()
    for seed in range(40):
        homes = MemberSelector([*TCP, IPC], random.Random(seed))
        assert dialled(homes, 0.0) == [IPC], "not what is on this host"
        assert dialled(homes, STAGGER / 2) == [IPC], "it does not wait a moment"
        second = dialled(homes, STAGGER)
        assert second[0] == IPC and len(second) == 2
        seconds.add(second[1])
    assert seconds == set(TCP), "clients do not spread"


def test_the_first_that_bids_welcome_is_it() -> None:
    homes = MemberSelector(TCP, random.Random(1))
    homes.poll(0.0)
    homes.poll(STAGGER)
    one, other = homes.dialled
    assert homes.found(one, STAGGER) == [other], "who is not needed is not told"
    assert (homes.attached_address, homes.dialled, homes.deadline()) == (one, {}, float("inf"))
    assert homes.poll(STAGGER), "it is not said that nothing is dialled any more"
    assert not homes.poll(100.0), "it looks for another home though it has its own"


def test_a_lost_home_is_tried_last_and_the_next_at_once() -> None:
    homes = MemberSelector(TCP[:3], random.Random(2))
    homes.poll(0.0)
    home = next(iter(homes.dialled))
    homes.found(home, 0.0)
    homes.lost("gone", 50.0)
    assert homes.deadline() == 50.0, "it waits before it looks"
    order = []
    for step in range(3):
        homes.poll(50.0 + step * STAGGER)
        order = list(homes.dialled)
    assert order[-1] == home and len(order) == 3


def test_a_round_without_success_is_followed_by_a_rest_that_grows_and_has_an_end() -> None:
    homes = MemberSelector(TCP[:2], random.Random(3))
    now, rests = 0.0, []
    for _ in range(12):
        while not homes.round_failed or homes.dialled:
            homes.poll(now)
            for address in list(homes.dialled):
                homes.failed(address, "refused", now)
            if homes.round_failed and not homes.dialled:
                break
        assert homes.deadline() > now, "it would go round and round without a rest"
        rests.append(homes.deadline() - now)
        now = homes.deadline()
        homes.round_failed = False
    assert rests[0] < 0.2 and max(rests) <= BACKOFF_MAX and max(rests) > BACKOFF_MAX / 2
    assert len({round(rest, 6) for rest in rests}) == len(rests), "all clients would come back in step"


def test_silence_is_no_answer_and_the_report_says_what_was_tried() -> None:
    homes = MemberSelector(TCP[:2], random.Random(4))
    homes.poll(0.0)
    first = next(iter(homes.dialled))
    homes.poll(STAGGER)
    homes.failed(next(address for address in homes.dialled if address != first), "it is full", STAGGER)
    homes.poll(MAX_WAIT)
    assert homes.round_failed and not homes.dialled
    report = homes.report()
    assert f"{first}: no answer" in report and "it is full" in report, report


def test_members_it_was_told_of_are_homes_too() -> None:
    homes = MemberSelector(TCP[:1], random.Random(5), prefer_leader=True)
    homes.poll(0.0)
    homes.found(TCP[0], 0.0)
    homes.learn([("a", TCP[0], True), ("b", TCP[1], True), ("c", TCP[2], True), ("d", "", False)], "c")
    assert homes.addresses() == TCP[:3]
    homes.lost("gone", 1.0)
    assert dialled(homes, 1.0) == [TCP[2]], "the leader was asked for"
    homes.found(TCP[2], 1.0)
    homes.lost("another is wanted", 2.0, first=TCP[1])
    assert dialled(homes, 2.0) == [TCP[1]]


def goes_back(homes: MemberSelector, start: float, seconds: float) -> list[float]:
    """When its own home is dialled, if that does not answer; nothing else may be."""
    tries: list[float] = []
    now = start
    while now < start + seconds:
        before = set(homes.dialled)
        if homes.poll(now) and not before:
            tries.append(now)
        for times in homes.dialled.values():
            times[0] = now + HELLO_RETRY_SECONDS  # it was said
        assert homes.dialled.keys() <= {TCP[0]}, "it looks for more than its own home"
        assert homes.deadline() > now, "it wants turns without end"
        now = homes.deadline()
    return tries


def driven_out(seed: int) -> MemberSelector:
    """At the second of two addresses, since the first, its own, is lost."""
    homes = MemberSelector(TCP[:1], random.Random(seed))
    homes.poll(0.0)
    homes.found(TCP[0], 0.0)
    homes.learn([("a", TCP[0], True), ("b", TCP[1], True)], "b")
    homes.lost("gone", 0.0)
    homes.poll(0.0)
    homes.found(TCP[1], 0.0)
    homes.poll(0.0)
    return homes


def test_elsewhere_it_tries_to_go_back_less_and_less_often_and_not_in_step_with_others() -> None:
    everybody = [goes_back(driven_out(seed), 0.0, 3600.0) for seed in range(50)]
    firsts = sorted(tries[0] for tries in everybody)
    assert firsts[0] >= FAILBACK_MIN / 2 and firsts[-1] <= FAILBACK_MIN
    assert max(b - a for a, b in pairwise(firsts)) < FAILBACK_MIN / 4, "many come at once"
    for tries in everybody:
        assert len(tries) < 30, "a member that is gone is asked for all the time"
        assert max(b - a for a, b in pairwise(tries)) <= FAILBACK_MAX + MAX_WAIT


def test_at_its_own_home_again_it_looks_for_nothing() -> None:
    homes = driven_out(1)
    homes.poll(FAILBACK_MIN)
    assert list(homes.dialled) == [TCP[0]] and homes.attached_address == TCP[1], (
        "it gives up one home before it has another"
    )
    homes.lost("its own is back", FAILBACK_MIN)
    homes.found(TCP[0], FAILBACK_MIN)
    assert homes.settled and homes.deadline() == float("inf")


def test_who_wants_the_leader_has_no_home_of_its_own() -> None:
    homes = MemberSelector(TCP, random.Random(1), prefer_leader=True)
    for address in TCP:
        homes.poll(0.0)
        homes.found(address, 0.0)
        assert homes.settled
        homes.lost("gone", 0.0)
