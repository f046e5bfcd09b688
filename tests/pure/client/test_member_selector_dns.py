"""A client with a DNS name follows the answer while it searches for a member, and sends no queries otherwise."""

import random

from coord._client.remote.member_selector import BACKOFF_MAX, STAGGER, MemberSelector
from coord._concurrency.dns import DnsAnswer
from support.waiting import MAX_WAIT


class Search:
    """Drives a selector in virtual time. No address ever responds."""

    def __init__(self, *listed: str) -> None:
        self.answer, self.queries, self.now = DnsAnswer(listed), 0, 0.0
        self.selector = MemberSelector((), random.Random(1), dns=self.dns)

    def dns(self, urgent: bool) -> DnsAnswer:
        self.queries += 1
        return self.answer

    def run(self, seconds: float) -> list[str]:
        """Return the addresses that were dialled, in order."""
        end, dialled = self.now + seconds, {}
        while self.now < end:
            self.selector.poll(self.now)
            dialled.update(self.selector.dialled)
            self.now += 0.05
        return list(dialled)


def test_it_waits_for_the_first_answer_without_spinning() -> None:
    search = Search()
    search.selector.poll(0.0)
    assert 0.0 < search.selector.deadline() <= BACKOFF_MAX
    assert "has not responded" in search.selector.report()
    search.answer = DnsAnswer((), "the name does not resolve")
    assert not search.run(10)
    assert search.selector.report() == "the name does not resolve"
    search.answer = DnsAnswer(("a",))
    assert search.run(10) == ["a"]
    assert search.selector.report() == "a: no answer"


def test_it_resolves_only_while_it_has_no_member() -> None:
    search = Search("a")
    search.run(STAGGER)
    search.selector.found("a", search.now)
    search.answer, search.queries = DnsAnswer(("b",)), 0
    assert not search.run(600) and not search.queries
    search.selector.lost("gone", search.now)
    assert search.run(10) == ["b"]


def test_a_failed_lookup_keeps_the_last_addresses() -> None:
    search = Search("a")
    search.run(10)
    search.answer = DnsAnswer((), "timed out")
    search.run(10)
    assert search.run(10) == ["a"]
    assert search.selector.report() == "timed out; a: no answer"


def test_a_new_address_is_tried_before_the_rest_of_an_outdated_answer() -> None:
    search = Search(*map(str, range(100)))
    search.run(1)
    search.answer = DnsAnswer(("new",))
    assert "new" in search.run(2 * STAGGER)


def test_known_members_are_tried_before_possible_spares() -> None:
    search = Search(*map(str, range(30)))
    search.selector.learn([("m", "7", True), ("n", "21", False)], "m")
    assert set(search.run(1)[:2]) == {"7", "21"}


def test_memory_and_error_messages_stay_bounded_as_addresses_change() -> None:
    search = Search()
    for generation in range(20):
        search.answer = DnsAnswer(tuple(f"{generation}.{number}" for number in range(12)))
        search.run(2 * (12 * STAGGER + MAX_WAIT + BACKOFF_MAX))
    assert set(search.selector.why) == set(search.answer.addresses)
    assert search.selector.report().endswith("and 2 more")
