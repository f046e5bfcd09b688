"""The member that a `coord.open` handle attaches to: it prefers the local member, and returns to it."""

import random

import pytest

from coord._backends.host import Host
from coord._backends.host_selector import HostSelector
from coord._client.remote.member_selector import BACKOFF_MAX, WELCOME_TIMEOUT
from support.waiting import MAX_WAIT

HERE, OTHER, THIRD = "ipc:///a/attach.sock", "tcp://127.0.0.1:1", "tcp://127.0.0.1:2"


class RecordingHost(Host):
    """Records the selector's notifications."""

    def __init__(self) -> None:
        self.notifications: list[bool] = []
        self.problem: Exception | None = None

    def attached(self, here: bool) -> None:
        self.notifications.append(here)

    def report(self) -> str:
        return "the host says why"


@pytest.fixture
def host() -> RecordingHost:
    return RecordingHost()


@pytest.fixture
def selector(host: RecordingHost) -> HostSelector:
    """A selector that is attached to the local member, and knows two remote members."""
    selector = HostSelector(HERE, random.Random(1), host)
    selector.poll(0.0)
    assert list(selector.dialled) == [HERE]
    selector.found(HERE, 0.0)
    assert selector.poll(0.0), "poll() must report that the dialling has ended"
    selector.learn([("a", "tcp://127.0.0.1:3", True), ("b", OTHER, True), ("c", THIRD, True)], "b")
    return selector


def dialled_within(selector: HostSelector, start: float, seconds: float) -> set[str]:
    """Return all addresses that the selector dials if no member responds."""
    dialled: set[str] = set()
    for step in range(int(seconds * 20)):
        selector.poll(start + step / 20)
        dialled |= selector.dialled.keys()
    return dialled


def test_no_search_while_attached_locally(selector: HostSelector, host: RecordingHost) -> None:
    assert selector.settled and host.notifications == [True]
    assert not selector.poll(100.0) and selector.deadline() == float("inf")


def test_remote_members_are_tried_first_after_the_local_one_fails(selector: HostSelector, host: RecordingHost) -> None:
    selector.lost("it died", 10.0)
    assert host.notifications == [True, False]
    selector.poll(10.0)
    assert next(iter(selector.dialled)) != HERE
    assert HERE in dialled_within(selector, 10.0, 2.0)


def test_only_the_local_member_is_dialled_while_attached_remotely(selector: HostSelector, host: RecordingHost) -> None:
    selector.lost("it died", 10.0)
    selector.poll(10.0)
    selector.found(OTHER, 10.0)
    assert (selector.attached_address, selector.settled) == (OTHER, False)
    assert host.notifications[-1] is False
    assert dialled_within(selector, 10.0, 3 * (MAX_WAIT + BACKOFF_MAX)) == {HERE}
    assert selector.attached_address == OTHER and not selector.round_failed
    selector.lost("home is back", 30.0)
    selector.found(HERE, 30.0)
    assert selector.settled and host.notifications[-1] is True


def test_a_response_from_a_remote_member_does_not_end_the_search(selector: HostSelector) -> None:
    selector.lost("it died", 10.0)
    selector.found(OTHER, 10.0)
    for second in range(10, 20):
        selector.poll(float(second))
        selector.stop_search(float(second))
        assert not selector.settled
        assert selector.deadline() < second + WELCOME_TIMEOUT + BACKOFF_MAX
    assert HERE in dialled_within(selector, 20.0, WELCOME_TIMEOUT + BACKOFF_MAX + 1)


def test_all_members_are_tried_if_the_remote_member_has_no_quorum(selector: HostSelector) -> None:
    selector.lost("it died", 10.0)
    selector.found(OTHER, 10.0)
    selector.poll(10.0)
    selector.start_search(11.0, "b")
    selector.start_search(11.1, "b")
    assert {HERE, THIRD} <= dialled_within(selector, 11.0, 3.0)
    selector.stop_search(12.0)
    assert selector.dialled.keys() <= {HERE} and not selector.settled
    assert dialled_within(selector, 20.0, 2 * (MAX_WAIT + BACKOFF_MAX)) == {HERE}


def test_the_selector_stays_local_if_the_quorum_returns_during_a_search(selector: HostSelector) -> None:
    selector.start_search(11.0, "a")
    assert {OTHER, THIRD} <= dialled_within(selector, 11.0, 3.0)
    selector.stop_search(12.0)
    assert selector.settled and selector.attached_address == HERE


def test_a_round_fails_only_if_the_local_member_cannot_start(selector: HostSelector, host: RecordingHost) -> None:
    selector.learn([], "")
    selector.lost("it died", 10.0)
    assert dialled_within(selector, 10.0, 5.0) == {HERE}
    assert not selector.round_failed
    host.problem = OSError("the disk is broken")
    dialled_within(selector, 15.0, 5.0)
    assert selector.round_failed


def test_the_report_includes_the_local_members_problem(selector: HostSelector) -> None:
    selector.learn([], "")
    selector.lost("it died", 10.0)
    assert selector.report() == f"{HERE}: it died; the host says why"
