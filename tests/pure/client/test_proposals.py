"""`Numbering` and `Outbox` deliver in order and exactly once, despite losses, duplicates and leader changes."""

import itertools
import random
import threading
from collections import deque
from collections.abc import Iterator
from typing import Any

import pytest

from coord._client.proposals import Numbering, Outbox, Proposal
from coord._consensus.machine import command_checks, commands
from coord._consensus.machine.commands import WINDOW
from coord._consensus.machine.replies import SESSION_ENDED
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.values import encode_value
from coord._consensus.raft.batch import COMMANDS, encode_entry, make_batch
from coord.errors import QuotaExceeded
from support.sample_sizes import seeds

SESSION = 7
FOREVER = float("inf")


def begin(numbering: Numbering, *arguments: Any, timeout: float = 0.0, most: int = 10_000) -> Proposal | None:
    """Start a put whose reply is ignored. The key is "k", unless `arguments` are passed."""
    return numbering.begin(
        commands.put,
        arguments or ("k", encode_value(0)),
        lambda reply: None,
        most=most,
        max_bytes=1 << 20,
        timeout=timeout,
        expires_at=FOREVER,
    )


def begun(numbering: Numbering, count: int) -> list[Proposal]:
    found = [begin(numbering) for _ in range(count)]
    return [proposal for proposal in found if proposal is not None]


def payload(proposal: Proposal) -> bytes:
    """The command a proposal carries."""
    return next(iter(make_batch(COMMANDS, 1, 1, 0, [proposal.entry], 1).payloads()))


def sent_in(outbox: Outbox, now: float = 0.0) -> list[bytes]:
    found = outbox.remote(now)
    return [] if found is None else found[2]


@pytest.fixture
def numbering() -> Numbering:
    return Numbering(SESSION)


@pytest.fixture
def outbox() -> Outbox:
    streams = itertools.count(100)
    return Outbox(lambda: next(streams), retry_after=1.0, max_bytes=1 << 20)


# -- numbering


def test_sequences_count_from_one_and_the_low_water_follows_the_oldest_open(numbering: Numbering) -> None:
    first, second, third = begun(numbering, 3)
    assert [p.sequence for p in (first, second, third)] == [1, 2, 3]
    numbering.end(2)
    assert command_checks.decode(payload(begun(numbering, 1)[0]))[2:4] == (4, 0), "1 is still open"
    numbering.end(1)
    assert command_checks.decode(payload(begun(numbering, 1)[0]))[2:4] == (5, 2), "3 is still open"
    for sequence in (3, 4, 5):
        numbering.end(sequence)
    assert command_checks.decode(payload(begun(numbering, 1)[0]))[2:4] == (6, 5)
    assert numbering.end(3) is None, "a command can end only once"


def test_the_window_bounds_what_is_open(numbering: Numbering) -> None:
    """Even with few open commands, the newest may lead the oldest only by the number of replies the group keeps."""
    oldest = begun(numbering, 1)[0]
    for _ in range(WINDOW - 1):
        for proposal in begun(numbering, 1):
            numbering.end(proposal.sequence)
    assert len(numbering) == 1
    assert begin(numbering) is None
    numbering.end(oldest.sequence)
    assert begin(numbering) is not None


def test_every_command_of_a_full_window_is_valid(numbering: Numbering) -> None:
    for proposal in begun(numbering, WINDOW):
        command_checks.decode(payload(proposal))
    assert begin(numbering) is None


def test_a_bound_on_open_proposals(numbering: Numbering) -> None:
    assert begin(numbering, most=1) is not None
    assert begin(numbering, most=1) is None


def test_begin_waits_for_room_in_the_window(numbering: Numbering) -> None:
    begun(numbering, WINDOW)
    got: list[Proposal | None] = []
    waiter = threading.Thread(target=lambda: got.append(begin(numbering, timeout=1000.0)))
    waiter.start()
    numbering.end(1)
    waiter.join()
    assert [proposal and proposal.sequence for proposal in got] == [WINDOW + 1]


def test_an_encoding_failure_leaves_no_gap(numbering: Numbering) -> None:
    with pytest.raises(OverflowError):
        begin(numbering, "k", encode_value(0), False, 1 << 80)
    with pytest.raises(QuotaExceeded, match="max_batch_bytes"):
        begin(numbering, "k", encode_value(b"x" * (1 << 20)))
    assert len(numbering) == 0
    numbering.advance()
    assert command_checks.decode(payload(begun(numbering, 1)[0]))[2:4] == (3, 2)


def test_many_threads_get_sequence_numbers_without_gaps_or_duplicates(numbering: Numbering) -> None:
    """The threads start more commands than fit into the window, so they must wait, and every number stays valid."""
    count, found = 2 * WINDOW, deque[int]()

    def work() -> None:
        for _ in range(count // 4):
            proposal = begin(numbering, timeout=1000.0)
            assert proposal is not None
            command_checks.decode(payload(proposal))
            found.append(proposal.sequence)

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    ended: list[int] = []
    while len(ended) < count:
        if found:
            ended.append(found.popleft())
            numbering.end(ended[-1])
    for thread in threads:
        thread.join()
    assert sorted(ended) == list(range(1, count + 1))
    assert len(numbering) == 0


def test_a_new_session_reencodes_queued_commands_first_and_the_rest_later(numbering: Numbering, outbox: Outbox) -> None:
    queued, coming = begun(numbering, 2)
    outbox.add(queued)
    assert numbering.renew(8) == [queued]
    assert command_checks.decode(payload(queued))[1] == queued.session == 8
    assert coming.session == SESSION
    numbering.encode_again(coming)
    assert command_checks.decode(payload(coming))[1:3] == (8, 2)


def test_unanswered_returns_the_queued_proposals_oldest_first(numbering: Numbering, outbox: Outbox) -> None:
    first, second, third = begun(numbering, 3)
    outbox.add(third)
    outbox.add(first)
    assert numbering.unanswered() == [first, third]
    numbering.end(first.sequence)
    assert numbering.unanswered() == [third]
    assert second.queued is False


# -- the race between the loop that sends and the caller that withdraws


def test_a_proposal_withdrawn_before_sending_is_never_sent(numbering: Numbering, outbox: Outbox) -> None:
    given_up, kept = begun(numbering, 2)
    outbox.add(given_up)
    outbox.add(kept)
    assert given_up.withdraw() is True
    assert sent_in(outbox) == [kept.entry]


def test_a_proposal_withdrawn_after_sending_may_take_effect_but_is_not_resent(
    numbering: Numbering, outbox: Outbox
) -> None:
    (proposal,) = begun(numbering, 1)
    outbox.add(proposal)
    assert sent_in(outbox) == [proposal.entry]
    assert proposal.withdraw() is False
    numbering.end(proposal.sequence)
    outbox.restart([], numbering.unanswered())
    assert not outbox
    assert proposal.may_be_sent() is False


def test_a_withdrawn_proposal_cannot_be_claimed_for_sending(numbering: Numbering) -> None:
    (proposal,) = begun(numbering, 1)
    assert proposal.withdraw() is True
    assert proposal.may_be_sent() is False


def test_the_race_has_exactly_one_winner(numbering: Numbering) -> None:
    for _ in range(300):
        (proposal,) = begun(numbering, 1)
        numbering.end(proposal.sequence)
        start = threading.Barrier(2)
        won: dict[str, bool] = {}

        def give_up(proposal: Proposal = proposal, start: threading.Barrier = start, won: Any = won) -> None:
            start.wait()
            won["caller"] = proposal.withdraw()

        caller = threading.Thread(target=give_up)
        caller.start()
        start.wait()
        won["loop"] = proposal.may_be_sent()
        caller.join()
        assert won["caller"] != won["loop"]


# -- the outbox, when this member is the leader


def test_local_proposals_keep_their_order_and_stay_queued_if_refused(numbering: Numbering, outbox: Outbox) -> None:
    proposals = begun(numbering, 3)
    for proposal in proposals:
        outbox.add(proposal)
    given: list[list[bytes]] = []
    log_indexes = iter([0, 5])

    def propose(entries: list[bytes]) -> int:
        given.append(entries)
        return next(log_indexes)

    outbox.local(propose)
    assert outbox
    outbox.local(propose)
    assert given == [[proposal.entry for proposal in proposals]] * 2
    assert not outbox


def test_prune_removes_only_withdrawn_proposals(numbering: Numbering, outbox: Outbox) -> None:
    outbox.add(b"opening")
    kept, given_up, also_kept = begun(numbering, 3)
    for proposal in (kept, given_up, also_kept):
        outbox.add(proposal)
    given_up.withdraw()
    outbox.prune()
    assert sent_in(outbox) == [b"opening", kept.entry, also_kept.entry]


# -- the outbox, when the leader is remote


def test_entries_are_numbered_in_a_stream(numbering: Numbering, outbox: Outbox) -> None:
    first, second, third = begun(numbering, 3)
    outbox.add(first)
    assert outbox.remote(0.0) == (100, 0, [first.entry])
    assert outbox.remote(0.0) is None
    outbox.add(second)
    outbox.add(third)
    assert outbox.remote(0.1) == (100, 1, [second.entry, third.entry])
    assert outbox.taken(100, 3, 0.0) is True
    assert not outbox
    assert outbox.deadline() == FOREVER


def test_unacknowledged_entries_are_resent(numbering: Numbering, outbox: Outbox) -> None:
    first, second = begun(numbering, 2)
    outbox.add(first)
    outbox.add(second)
    assert sent_in(outbox) == [first.entry, second.entry]
    outbox.taken(100, 1, 0.0)
    assert outbox.remote(0.9) is None
    assert outbox.deadline() == 1.0
    assert outbox.remote(1.0) == (100, 1, [second.entry])


def test_new_proposals_do_not_postpone_the_retry(numbering: Numbering, outbox: Outbox) -> None:
    proposals = begun(numbering, 4)
    for proposal, now in zip(proposals, (0.0, 0.3, 0.6, 0.9), strict=True):
        outbox.add(proposal)
        assert sent_in(outbox, now) == [proposal.entry]
        outbox.taken(100, 0, now)  # the first one was lost, so the leader rejects the others
    assert outbox.deadline() == 1.0
    assert outbox.remote(1.0) == (100, 0, [proposal.entry for proposal in proposals])
    assert outbox.deadline() == 2.0


def test_nothing_is_sent_again_while_the_leader_makes_progress(numbering: Numbering, outbox: Outbox) -> None:
    for proposal in begun(numbering, 5):
        outbox.add(proposal)
    sent_in(outbox)
    for count in range(1, 5):
        assert outbox.remote(0.9 * count) is None
        outbox.taken(100, count, 0.9 * count)


def test_a_leader_that_lost_the_stream_is_detected(numbering: Numbering, outbox: Outbox) -> None:
    for proposal in begun(numbering, 2):
        outbox.add(proposal)
    sent_in(outbox)
    outbox.taken(100, 2, 0.0)
    assert outbox.taken(100, 1, 0.0) is False
    assert outbox.taken(99, 0, 0.0) is True, "a response for another stream is ignored"


def test_a_restart_uses_a_new_stream(numbering: Numbering, outbox: Outbox) -> None:
    proposals = begun(numbering, 2)
    for proposal in proposals:
        outbox.add(proposal)
    sent_in(outbox)
    outbox.restart([b"opening"], numbering.unanswered())
    assert outbox.taken(100, 2, 0.0) is True, "a late response for the old stream is ignored"
    assert outbox.remote(0.0) == (101, 0, [b"opening", *(proposal.entry for proposal in proposals)])


def test_a_message_is_limited_in_size_but_never_empty(numbering: Numbering) -> None:
    outbox = Outbox(lambda: 1, retry_after=1.0, max_bytes=100)
    large = begin(numbering, "k", encode_value(b"x" * 200))
    small = begun(numbering, 2)
    assert large is not None
    for proposal in (large, *small):
        outbox.add(proposal)
    assert sent_in(outbox) == [large.entry]
    assert sent_in(outbox) == [proposal.entry for proposal in small]


def test_at_most_one_window_is_in_flight(numbering: Numbering, outbox: Outbox) -> None:
    for _ in range(WINDOW + 10):
        outbox.add(encode_entry(b"x"))
    assert len(sent_in(outbox)) == WINDOW
    assert sent_in(outbox) == []
    outbox.taken(100, 4, 0.0)
    assert len(sent_in(outbox)) == 4


# -- everything together, at random


class Leader:
    """Accepts and applies the entries of each stream in order and without gaps, as the Raft leader does."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self._expected: dict[int, int] = {}

    def take(self, stream: int, number: int, entries: list[bytes]) -> tuple[int, int, list[Any]]:
        expected = self._expected.get(stream, 0)
        fresh = entries[expected - number :] if number <= expected else []
        outcomes = []
        for entry in fresh:
            for command in make_batch(COMMANDS, 1, 1, 0, [entry], 1).payloads():
                outcomes.append(self.machine.apply(self.machine.applied_index + 1, 1, 0, command))
        self._expected[stream] = expected + len(fresh)
        return stream, self._expected[stream], outcomes


class Scenario:
    """One member and changing leaders. Messages are lost or duplicated, and responses are lost."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.machine = Machine()
        self.numbering = Numbering(1)
        self.outbox = Outbox(lambda: self.random.getrandbits(64), retry_after=1.0, max_bytes=2000)
        self.leader = Leader(self.machine)
        self.now = 0.0
        self.started = 0
        self.answers: dict[int, Any] = {}
        self.given_up: dict[int, bool] = {}
        self.sessions: Iterator[int] = itertools.count(2)
        self.restart()

    def restart(self) -> None:
        session = self.numbering.session
        first = [encode_entry(commands.open_session(session, "a", 1, 10**9))]
        self.outbox.restart([] if self.machine.has_session(session) else first, self.numbering.unanswered())

    def begin(self) -> None:
        """Start a write of a new key, whose version shows how often the write was applied, and its revision when."""
        call = self.started
        proposal = self.numbering.begin(
            commands.put,
            (f"k{call}", encode_value(call)),
            lambda reply: self.answers.setdefault(call, reply),
            most=50,
            max_bytes=1 << 20,
            timeout=0.0,
            expires_at=FOREVER,
        )
        if proposal is not None:
            self.started += 1
            self.outbox.add(proposal)
            if self.random.random() < 0.1:
                self.given_up[call] = proposal.withdraw()
                self.numbering.end(proposal.sequence)

    def exchange(self, reliable: bool = False) -> None:
        self.now += 1.1 if reliable else self.random.choice([0.1, 0.5, 1.1])
        message = self.outbox.remote(self.now)
        if message is None or (not reliable and self.random.random() < 0.3):
            return
        for _ in range(1 if reliable or self.random.random() < 0.7 else 2):
            stream, expected, outcomes = self.leader.take(*message)
            for session, sequence, reply in outcomes:
                if session == self.numbering.session and sequence and reply[0] != SESSION_ENDED:
                    found = self.numbering.end(sequence)
                    if found is not None:
                        found.done(reply)
            if (reliable or self.random.random() < 0.7) and not self.outbox.taken(stream, expected, self.now):
                self.restart()

    def renew(self) -> None:
        self.numbering.renew(next(self.sessions))
        self.restart()

    def expire_session(self) -> None:
        session = self.numbering.session
        if self.machine.has_session(session):
            self.machine.apply(self.machine.applied_index + 1, 1, 0, commands.expire_session(session, 1))
            self.renew()

    def step(self) -> None:
        chance = self.random.random()
        if chance < 0.5:
            self.begin()
        elif chance < 0.95:
            self.exchange()
        elif chance < 0.98:
            self.leader = Leader(self.machine)
            self.restart()
        else:
            self.expire_session()


def test_each_write_is_applied_once_and_in_order() -> None:
    for seed in seeds(12):
        check_scenario(seed)


def check_scenario(seed: int) -> None:
    scenario = Scenario(seed)
    for _ in range(400):
        scenario.step()
    while len(scenario.numbering):
        scenario.exchange(reliable=True)
    store = scenario.machine.store
    revisions = []
    for call in range(scenario.started):
        record = store.get(f"k{call}")
        if call in scenario.given_up:
            assert record is None or record.version == 1
            assert not (scenario.given_up[call] and record), "a write withdrawn before sending was applied"
            continue
        assert record is not None and record.version == 1
        assert scenario.answers[call] == (0, record.revision, 1)
        revisions.append(record.revision)
    assert scenario.started > 50
    assert revisions == sorted(revisions)
