"""`coord demo` finds each kind of violation in its workers' journals, and none in those of a correct run."""

from coord.cli.demo.journal import Entry
from coord.cli.demo.verification import find_violations


def hold(worker: str, token: int, start: float, end: float, number: int | None) -> list[Entry]:
    invoice = [] if number is None else [Entry(worker, "invoice", start, token=token, number=number)]
    return [Entry(worker, "holding", start, token=token), *invoice, Entry(worker, "holding", end, token=token)]


def replica(worker: str, *, at: float = 100.0, number: int = 3, applied: int = 9, state: str = "same") -> Entry:
    return Entry(worker, "replica", at, number=number, applied=applied, text=state)


FIRST = hold("a", 1, 1.0, 2.0, 1)
REPLICAS = [replica("a"), replica("b"), replica("c")]
CORRECT = [*FIRST, *hold("b", 2, 2.0, 3.0, 2), *hold("a", 3, 3.5, 4.0, 3), *REPLICAS]


def test_a_correct_run_in_any_order() -> None:
    assert find_violations(CORRECT) == []
    assert find_violations(CORRECT[::-1]) == []


def test_a_kill_between_a_write_and_its_entry_is_not_a_violation() -> None:
    killed = Entry("b", "holding", 2.5, token=2)
    assert find_violations([*FIRST, killed, *hold("c", 3, 3.0, 4.0, 3), *REPLICAS]) == []
    assert find_violations([*FIRST, killed, *REPLICAS]) == []


def test_a_repeated_number() -> None:
    assert find_violations([*CORRECT, *hold("c", 4, 5.0, 6.0, 2)]) == ["Invoice number 2 was used 2 times."]


def test_overlapping_holders() -> None:
    expected = ["Workers a (token 1) and c (token 7) held the lock at the same time."]
    assert find_violations([*FIRST, *hold("c", 7, 1.5, 2.5, 2), *REPLICAS]) == expected
    assert find_violations([*FIRST, *hold("c", 7, 1.2, 1.4, None), *REPLICAS]) == expected
    assert find_violations([*FIRST, Entry("c", "holding", 1.5, token=7), *REPLICAS]) == expected


def test_overlapping_holders_with_the_same_token() -> None:
    assert find_violations([*FIRST, *hold("c", 1, 1.5, 2.5, 2), *REPLICAS]) != []


def test_replicas_that_differ() -> None:
    assert find_violations([*CORRECT, replica("b", at=101.0, state="other")]) == [
        "The replicas differ: a has hash same at index 9, b has hash other at index 9, c has hash same at index 9."
    ]


def test_only_the_latest_report_of_a_replica_counts() -> None:
    assert find_violations([*CORRECT, replica("b", at=99.0, number=2, applied=8, state="earlier")]) == []


def test_equal_replicas_that_have_lost_an_invoice() -> None:
    assert find_violations([*CORRECT, *hold("c", 4, 5.0, 6.0, 4)]) == [
        "The replica of a has lost invoice 4. Its last number is 3."
    ]


def test_a_missing_replica() -> None:
    assert find_violations([*FIRST, *REPLICAS[1:]]) == ["Worker a did not report its replica."]
