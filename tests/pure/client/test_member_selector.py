"""The order and timing in which a client tries members, and its error if none is reachable."""

import random
from itertools import pairwise

from coord._client.remote.member_selector import (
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


def dialled(selector: MemberSelector, now: float) -> list[str]:
    selector.poll(now)
    return list(selector.dialled)


def test_this_host_first_then_the_others_at_random() -> None:
    seconds = set()
    for seed in range(40):
        selector = MemberSelector([*TCP, IPC], random.Random(seed))
        assert dialled(selector, 0.0) == [IPC], "the local address was not tried first"
        assert dialled(selector, STAGGER / 2) == [IPC], "a second address was tried before the stagger delay"
        second = dialled(selector, STAGGER)
        assert second[0] == IPC and len(second) == 2
        seconds.add(second[1])
    assert seconds == set(TCP), "clients do not spread"


def test_the_first_member_that_welcomes_the_client_is_chosen() -> None:
    selector = MemberSelector(TCP, random.Random(1))
    selector.poll(0.0)
    selector.poll(STAGGER)
    one, other = selector.dialled
    assert selector.found(one, STAGGER) == [other], "the other dialled member was not returned"
    assert (selector.attached_address, selector.dialled, selector.deadline()) == (one, {}, float("inf"))
    assert selector.poll(STAGGER), "the end of dialling was not reported"
    assert not selector.poll(100.0), "the search continues although the client is attached"


def test_a_lost_member_is_tried_last_and_the_next_immediately() -> None:
    selector = MemberSelector(TCP[:3], random.Random(2))
    selector.poll(0.0)
    home = next(iter(selector.dialled))
    selector.found(home, 0.0)
    selector.lost("gone", 50.0)
    assert selector.deadline() == 50.0, "the search does not start immediately"
    order = []
    for step in range(3):
        selector.poll(50.0 + step * STAGGER)
        order = list(selector.dialled)
    assert order[-1] == home and len(order) == 3


def test_failed_rounds_back_off_up_to_a_limit() -> None:
    selector = MemberSelector(TCP[:2], random.Random(3))
    now, rests = 0.0, []
    for _ in range(12):
        while not selector.round_failed or selector.dialled:
            selector.poll(now)
            for address in list(selector.dialled):
                selector.failed(address, "refused", now)
            if selector.round_failed and not selector.dialled:
                break
        assert selector.deadline() > now, "there is no backoff between rounds"
        rests.append(selector.deadline() - now)
        now = selector.deadline()
        selector.round_failed = False
    assert rests[0] < 0.2 and max(rests) <= BACKOFF_MAX and max(rests) > BACKOFF_MAX / 2
    assert len({round(rest, 6) for rest in rests}) == len(rests), "the delays have no jitter"


def test_the_report_lists_each_address_with_its_failure() -> None:
    selector = MemberSelector(TCP[:2], random.Random(4))
    selector.poll(0.0)
    first = next(iter(selector.dialled))
    selector.poll(STAGGER)
    selector.failed(next(address for address in selector.dialled if address != first), "it is full", STAGGER)
    selector.poll(MAX_WAIT)
    assert selector.round_failed and not selector.dialled
    report = selector.report()
    assert f"{first}: no answer" in report and "it is full" in report, report


def test_discovered_members_are_tried_too() -> None:
    selector = MemberSelector(TCP[:1], random.Random(5), prefer_leader=True)
    selector.poll(0.0)
    selector.found(TCP[0], 0.0)
    selector.learn([("a", TCP[0], True), ("b", TCP[1], True), ("c", TCP[2], True), ("d", "", False)], "c")
    assert selector.addresses() == TCP[:3]
    selector.lost("gone", 1.0)
    assert dialled(selector, 1.0) == [TCP[2]], "the leader is preferred"
    selector.found(TCP[2], 1.0)
    selector.lost("another is wanted", 2.0, first=TCP[1])
    assert dialled(selector, 2.0) == [TCP[1]]


def goes_back(selector: MemberSelector, start: float, seconds: float) -> list[float]:
    """Return the times at which the unresponsive preferred member is dialled. No other member may be dialled."""
    tries: list[float] = []
    now = start
    while now < start + seconds:
        before = set(selector.dialled)
        if selector.poll(now) and not before:
            tries.append(now)
        for times in selector.dialled.values():
            times[0] = now + HELLO_RETRY_SECONDS  # pretend that the Hello was sent
        assert selector.dialled.keys() <= {TCP[0]}, "a member other than the preferred one was dialled"
        assert selector.deadline() > now, "the loop would spin"
        now = selector.deadline()
    return tries


def driven_out(seed: int) -> MemberSelector:
    """Return a selector that is attached to the second address, because it lost its preferred first one."""
    selector = MemberSelector(TCP[:1], random.Random(seed))
    selector.poll(0.0)
    selector.found(TCP[0], 0.0)
    selector.learn([("a", TCP[0], True), ("b", TCP[1], True)], "b")
    selector.lost("gone", 0.0)
    selector.poll(0.0)
    selector.found(TCP[1], 0.0)
    selector.poll(0.0)
    return selector


def test_failback_attempts_back_off_with_jitter() -> None:
    everybody = [goes_back(driven_out(seed), 0.0, 3600.0) for seed in range(50)]
    firsts = sorted(tries[0] for tries in everybody)
    assert firsts[0] >= FAILBACK_MIN / 2 and firsts[-1] <= FAILBACK_MIN
    assert max(b - a for a, b in pairwise(firsts)) < FAILBACK_MIN / 4, "many clients fail back at the same time"
    for tries in everybody:
        assert len(tries) < 30, "a dead member is dialled too often"
        assert max(b - a for a, b in pairwise(tries)) <= FAILBACK_MAX + MAX_WAIT


def test_it_stops_searching_once_back_at_its_preferred_member() -> None:
    selector = driven_out(1)
    selector.poll(FAILBACK_MIN)
    assert list(selector.dialled) == [TCP[0]] and selector.attached_address == TCP[1], (
        "the client detached before the preferred member responded"
    )
    selector.lost("its own is back", FAILBACK_MIN)
    selector.found(TCP[0], FAILBACK_MIN)
    assert selector.settled and selector.deadline() == float("inf")


def test_a_client_that_follows_the_leader_has_no_preferred_member() -> None:
    selector = MemberSelector(TCP, random.Random(1), prefer_leader=True)
    for address in TCP:
        selector.poll(0.0)
        selector.found(address, 0.0)
        assert selector.settled
        selector.lost("gone", 0.0)


def test_another_machine_has_time_for_a_handshake_over_a_long_distance() -> None:
    address = "tcp://far.test:7400"
    selector = MemberSelector([address], random.Random(0))
    selector.poll(0.0)
    selector.poll(6 * 0.4)
    assert address in selector.dialled and not selector.round_failed
    assert selector.report() == f"{address}: no answer"
