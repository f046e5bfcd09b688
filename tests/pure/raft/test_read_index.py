"""Heartbeat rounds, and the linearizable reads that wait for them."""

from hypothesis import given
from hypothesis import strategies as st

from coord._consensus.raft.read_index import ForwardedReads, PendingReads, Rounds

ALL_COMMITTED = 1 << 60


def test_rounds_rise_and_remember_when_they_were_sent() -> None:
    rounds = Rounds()
    assert [rounds.begin(now) for now in (1.0, 2.0, 2.0)] == [1, 2, 3]
    assert [rounds.sent_at(number) for number in range(5)] == [None, 1.0, 2.0, 2.0, None]
    assert rounds.newest == 3


def test_old_rounds_keep_a_conservative_send_time() -> None:
    rounds = Rounds()
    for number in range(100_000):
        rounds.begin(number / 1000)
    for number in range(1, 100_001, 77):
        sent_at = rounds.sent_at(number)
        # The time must never be later than the real one, because that would extend a lease.
        assert sent_at is not None
        assert sent_at <= (number - 1) / 1000
    # Recent rounds are precise: those of the last second to within 20 ms.
    assert all((number - 1) / 1000 - (rounds.sent_at(number) or 0) < 0.02 for number in range(99_000, 100_001))


def test_reads_wait_for_the_next_round_and_get_its_commit_index() -> None:
    reads = PendingReads()
    reads.add(1, parked=False)
    reads.assign_round(5, 10)
    reads.add(2, parked=False)
    reads.add(("b", 1), parked=False)
    reads.assign_round(6, 12)
    assert reads.confirmed(4, ALL_COMMITTED) == []
    assert reads.confirmed(5, ALL_COMMITTED) == [(10, [1])]
    assert reads.confirmed(9, ALL_COMMITTED) == [(12, [2, ("b", 1)])]
    assert reads.confirmed(9, ALL_COMMITTED) == []


def test_parked_reads_wait_until_their_index_can_be_known() -> None:
    reads = PendingReads()
    reads.add(1, parked=True)
    assert not reads.gathering
    reads.unpark()
    assert reads.gathering
    reads.assign_round(1, 3)
    assert reads.confirmed(1, ALL_COMMITTED) == [(3, [1])]


def test_stepping_down_hands_back_every_unanswered_read_once() -> None:
    reads = PendingReads()
    reads.add(1, parked=True)
    reads.add(2, parked=False)
    reads.assign_round(1, 3)
    reads.add(3, parked=False)
    assert sorted(reader for reader in reads.drop() if isinstance(reader, int)) == [1, 2, 3]
    assert reads.drop() == []
    assert reads.confirmed(9, ALL_COMMITTED) == []


def test_a_followers_reads_share_a_query_and_retry_it_when_overdue() -> None:
    forwarded = ForwardedReads(0)
    assert forwarded.next_request(0.0, 0.3) is None
    assert forwarded.retry_at(0.3) == float("inf")
    forwarded.add(1)
    forwarded.add(2)
    assert forwarded.next_request(0.0, 0.3) == 1
    assert forwarded.next_request(0.1, 0.3) is None
    assert forwarded.retry_at(0.3) == 0.3
    assert forwarded.next_request(0.3, 0.3) == 1
    forwarded.add(3)
    assert forwarded.next_request(0.4, 0.3) == 2
    assert forwarded.answered(0) == []
    assert forwarded.answered(1) == [1, 2]
    assert forwarded.answered(1) == []
    # A response to a request from before a restart has an unknown number, and confirms no read.
    assert forwarded.answered(3) == []
    forwarded.add(4)
    assert sorted(forwarded.drop()) == [3, 4]
    assert forwarded.retry_at(0.3) == float("inf")


@given(st.lists(st.sampled_from(["add", "ride", "confirm", "park", "unpark"]), max_size=60))
def test_every_read_is_answered_once_and_never_by_a_round_from_before_it(steps: list[str]) -> None:
    reads, newest, number = PendingReads(), 0, 0
    asked_before: dict[int, int] = {}
    answered: list[int] = []
    for step in steps:
        if step in ("add", "park"):
            number += 1
            asked_before[number] = newest
            reads.add(number, parked=step == "park")
        elif step == "ride":
            newest += 1
            reads.assign_round(newest, newest)
        elif step == "unpark":
            reads.unpark()
        else:
            for index, readers in reads.confirmed(newest, ALL_COMMITTED):
                for reader in readers:
                    assert isinstance(reader, int)
                    assert index > asked_before[reader]
                    answered.append(reader)
    answered += [reader for reader in reads.drop() if isinstance(reader, int)]
    assert sorted(answered) == sorted(asked_before)
