"""The checker of process histories accepts correct histories, and rejects each kind of violation."""

import pytest

from real.member.history import History


@pytest.fixture
def history() -> History:
    """Three writes of `k`: "one" was acknowledged at revision 5, "two" has an unknown outcome, "three" was refused."""
    history = History()
    for value in ("one", "two", "three"):
        history.attempt("k", value)
    history.acknowledge("k", "one", 5)
    history.doubt()
    history.refuse("k", "three")
    return history


@pytest.mark.parametrize("found", [["one", 5], ["two", 7]])
def test_possible_final_values_are_accepted(history: History, found: list[object]) -> None:
    history.check_end({"k": found})


@pytest.mark.parametrize(
    ("found", "why"),
    [
        ({}, "acknowledged at 5, found 0"),
        ({"k": ["one", 4]}, "acknowledged at 5, found 4"),
        ({"k": ["two", 5]}, "'two'"),
        ({"k": ["three", 7]}, "reported to have had no effect"),
        ({"k": ["four", 7]}, "never written"),
        ({"k": ["one", 5], "other": [1, 8]}, "other"),
    ],
)
def test_impossible_final_values_are_rejected(history: History, found: dict[str, list[object]], why: str) -> None:
    with pytest.raises(AssertionError, match=why):
        history.check_end(found)


def test_a_reader_never_goes_back(history: History) -> None:
    history.see("reader", "k", 7, "two")
    history.see("another", "k", 5, "one")
    with pytest.raises(AssertionError, match="go back from 7 to 5"):
        history.see("reader", "k", 5, "one")


def test_a_linearizable_read_must_see_earlier_acknowledged_writes(history: History) -> None:
    with pytest.raises(AssertionError, match="found k at 0 after 5 was acknowledged"):
        history.see("reader", "k", 0, None, floor=history.floor("k"))


def test_one_revision_has_one_value(history: History) -> None:
    history.see("reader", "k", 7, "two")
    history.attempt("k", "four")
    with pytest.raises(AssertionError, match="four"):
        history.acknowledge("k", "four", 7)
