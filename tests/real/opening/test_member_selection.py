"""Where the client of an opened directory looks for a home: its own host first, and back to it."""

from __future__ import annotations

import random

import pytest

from coord.remote.member_selector import BACKOFF_MAX
from coord.runtime.host import Host, HostSelector
from support.waiting import MAX_WAIT

HERE, OTHER, THIRD = "ipc:///a/attach.sock", "tcp://127.0.0.1:1", "tcp://127.0.0.1:2"


class Told(Host):
    """Only hears of it."""

    def __init__(self) -> None:
        self.told: list[bool] = []
        self.problem: Exception | None = None

    def attached(self, here: bool) -> None:
        self.told.append(here)

    def report(self) -> str:
        return "the host says why"


@pytest.fixture
def host() -> Told:
    return Told()


@pytest.fixture
def homes(host: Told) -> HostSelector:
    """At home, with two members elsewhere."""
    homes = HostSelector(HERE, random.Random(1), host)
    homes.poll(0.0)
    assert list(homes.dialled) == [HERE]
    homes.found(HERE, 0.0)
    assert homes.poll(0.0), "it is not said that nothing is dialled any more"
    homes.learn([("a", "tcp://127.0.0.1:3", True), ("b", OTHER, True), ("c", THIRD, True)], "b")
    return homes


def dialled_within(homes: HostSelector, start: float, seconds: float) -> set[str]:
    """All that it dials, if nobody answers."""
    dialled: set[str] = set()
    for step in range(int(seconds * 20)):
        homes.poll(start + step / 20)
        dialled |= homes.dialled.keys()
    return dialled


def test_at_home_it_looks_for_nothing(homes: HostSelector, host: Told) -> None:
    assert homes.settled and host.told == [True]
    assert not homes.poll(100.0) and homes.deadline() == float("inf")


def test_when_home_is_silent_the_others_are_tried_first(homes: HostSelector, host: Told) -> None:
    homes.lost("it died", 10.0)
    assert host.told == [True, False]
    homes.poll(10.0)
    assert next(iter(homes.dialled)) != HERE
    assert HERE in dialled_within(homes, 10.0, 2.0)


def test_elsewhere_it_looks_for_home_and_for_nothing_else(homes: HostSelector, host: Told) -> None:
    homes.lost("it died", 10.0)
    homes.poll(10.0)
    homes.found(OTHER, 10.0)
    assert (homes.attached_address, homes.settled) == (OTHER, False)
    assert host.told[-1] is False
    assert dialled_within(homes, 10.0, 3 * (MAX_WAIT + BACKOFF_MAX)) == {HERE}
    assert homes.attached_address == OTHER and not homes.round_failed
    homes.lost("home is back", 30.0)
    homes.found(HERE, 30.0)
    assert homes.settled and host.told[-1] is True


def test_a_sign_of_life_from_elsewhere_does_not_end_the_search(homes: HostSelector) -> None:
    homes.lost("it died", 10.0)
    homes.found(OTHER, 10.0)
    for second in range(10, 20):
        homes.poll(float(second))
        homes.stop_search(float(second))
        assert not homes.settled
        assert homes.deadline() < second + MAX_WAIT + BACKOFF_MAX
    assert HERE in dialled_within(homes, 20.0, MAX_WAIT + BACKOFF_MAX + 1)


def test_a_home_elsewhere_without_a_group_has_all_others_tried(homes: HostSelector) -> None:
    homes.lost("it died", 10.0)
    homes.found(OTHER, 10.0)
    homes.poll(10.0)
    homes.start_search(11.0)
    homes.start_search(11.1)
    assert {HERE, THIRD} <= dialled_within(homes, 11.0, 3.0)
    homes.stop_search(12.0)
    assert homes.dialled.keys() <= {HERE} and not homes.settled
    assert dialled_within(homes, 20.0, 2 * (MAX_WAIT + BACKOFF_MAX)) == {HERE}


def test_home_without_a_group_has_all_others_tried_and_it_stays_there_when_that_is_over(homes: HostSelector) -> None:
    homes.start_search(11.0)
    assert {OTHER, THIRD} <= dialled_within(homes, 11.0, 3.0)
    homes.stop_search(12.0)
    assert homes.settled and homes.attached_address == HERE


def test_there_is_hope_until_it_is_known_that_there_is_none(homes: HostSelector, host: Told) -> None:
    homes.learn([], "")
    homes.lost("it died", 10.0)
    assert dialled_within(homes, 10.0, 5.0) == {HERE}
    assert not homes.round_failed
    host.problem = OSError("the disk is broken")
    dialled_within(homes, 15.0, 5.0)
    assert homes.round_failed


def test_the_report_says_what_the_host_knows(homes: HostSelector) -> None:
    homes.learn([], "")
    homes.lost("it died", 10.0)
    assert homes.report() == f"{HERE}: it died; the host says why"
