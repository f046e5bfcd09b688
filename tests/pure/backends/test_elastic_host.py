"""How the worker of an elastic group's host finds a member, and which group it follows."""

import random

import pytest

from coord._backends.elastic_host import ElasticSelector
from coord._backends.host import Host
from coord._consensus.wire.client_messages import Declined

HERE, MEMBER, OTHER = "ipc:///a/attach.sock", "tcp://127.0.0.1:1", "tcp://127.0.0.1:2"
SPARE = Declined(1, "it is a spare", True, 77, [MEMBER])
JOINING = Declined(1, "it is catching up", False, 77, [MEMBER])


class FakeHost(Host):
    def __init__(self) -> None:
        self.problem = None
        self.polls_lock = True

    def attached(self, here: bool) -> None:
        self.polls_lock = not here


@pytest.fixture
def host() -> FakeHost:
    return FakeHost()


@pytest.fixture
def selector(host: FakeHost) -> ElasticSelector:
    """A selector that is dialling its own host."""
    selector = ElasticSelector(HERE, random.Random(1), host)
    selector.poll(0.0)
    return selector


def test_a_referral_is_dialled_in_the_same_round(selector: ElasticSelector) -> None:
    selector.declined(HERE, SPARE, 0.0)
    selector.poll(0.0)
    assert list(selector.dialled) == [MEMBER]


def test_each_referral_replaces_the_previous_one(selector: ElasticSelector) -> None:
    for step in range(2000):
        selector.poll(step / 10)
        if HERE in selector.dialled:
            latest = f"tcp://127.0.0.1:{1000 + step}"
            selector.declined(HERE, Declined(1, "it is a spare", True, 77, [latest]), step / 10)
    assert selector.addresses() == [HERE, latest]
    assert len(selector.why) <= 3


@pytest.mark.parametrize(("answer", "reason"), [(SPARE, ""), (JOINING, "it is catching up")])
def test_a_joining_host_is_not_ready_but_a_spare_is(selector: ElasticSelector, answer: Declined, reason: str) -> None:
    selector.declined(HERE, answer, 0.0)
    selector.found(MEMBER, 0.0)
    assert selector.why_not_ready() == reason
    selector.lost("its own member serves", 1.0)
    selector.found(HERE, 1.0)
    assert selector.why_not_ready() == ""


def test_the_lock_is_polled_only_once_the_member_process_is_gone(selector: ElasticSelector, host: FakeHost) -> None:
    selector.declined(HERE, SPARE, 0.0)
    assert not host.polls_lock
    selector.failed(OTHER, "nobody listens there", 1.0)
    assert not host.polls_lock
    for step in range(10, 100):  # the next attempts get no answer at all
        selector.poll(step / 10)
    assert host.polls_lock


def test_only_the_hosts_own_member_process_chooses_another_group(selector: ElasticSelector) -> None:
    assert selector.may_change_group(HERE, 5)
    selector.declined(OTHER, SPARE, 0.0)
    assert not selector.may_change_group(MEMBER, 77)
    selector.declined(HERE, SPARE, 0.0)
    assert selector.may_change_group(MEMBER, 77)
    assert not selector.may_change_group(MEMBER, 78)
