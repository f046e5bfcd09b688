"""Many worlds, each with its own troubles: nothing promised is broken in any, and each recovers.

They are the same in every run. ``python tests simulation --count 1000`` runs new ones; what those find becomes a story.
"""

from __future__ import annotations

import faulthandler

import pytest

from simulation.case import Case, kind_of, read_case
from simulation.knobs import draw
from simulation.mistakes import MUTANTS, applied
from simulation.probes import PROBES, watched
from simulation.run import PEACE, SEEDS, Totals, run_chunk
from simulation.shrink import shrink

#: What must have happened somewhere, or the worlds are too quiet to prove anything.
_RARE = {
    "a former member comes back",
    "added with its old disk",
    "change made: add",
    "change made: promote",
    "change made: remove",
    "change made: replace",
    "order refused",
    "stopped, being removed",
    "crashed while starting",
    "damage found",
    "elected",
    "lock closed for a while",
    "lock downgraded",
    "lock granted",
    "lock handed to a successor",
    "lock shared",
    "misdirected",
    "read answered by its leader",
    "read answered to a follower",
    "read answered within a lease",
    "read without a question, within a lease",
    "rot",
    "session JEOPARDY",
    "session SUSPENDED",
    "session expired",
    "snapshot installed",
    "started with a vote",
    "stopped by its disk",
    "torn tail cut",
    "transfer begun",
    "truncated",
    "watch across a snapshot",
    "watch resumed",
    "wiped",
    "withdrawn in time",
    "written under a lock",
}


#: Between them these worlds meet all of that, and `_PROBES` of the probes.
_EVENTFUL = (35, 27, 42, 77, 18, 59, 14, 65, 2, 7, 76, 25, 74, 54, 46, 307, 845, 6182)
_PROBES = 120
#: Once the code has moved so far that they no longer do, more are looked at: so many at a time, and at most.
_MORE, _MOST = 25, 600


@pytest.mark.parametrize("seed", [seed for seed in SEEDS if seed not in _EVENTFUL])
def test_a_world_keeps_its_promises_and_recovers(seed: int) -> None:
    case = Case(seed)
    case.with_change("chaos", min(PEACE, case.knobs().chaos)).run()


def test_a_removal_that_needs_force_is_given_up() -> None:
    """One of two acceptors is lost for good while the registers are copied. The steward waited for ever."""
    Case(7010473).run()


def test_a_replaced_member_that_still_runs_is_lost_as_an_acceptor() -> None:
    """With it three of five are lost while the registers are copied, so only force replaces the next member."""
    Case(7110744).run()


def test_a_member_says_that_its_log_is_damaged_though_the_rest_does_not_fit_its_snapshot() -> None:
    """The record that dropped entries of an older term was lost. The start died of an assertion."""
    Case(7112723).run()


def test_two_of_three_elect_a_leader_though_the_one_without_a_log_has_the_newer_term() -> None:
    """It did not know the other, and so never told it that term."""
    Case(7138019).run()


def test_a_former_member_does_not_come_back_with_a_disk_that_lies() -> None:
    """It would be believed, and the loss of what it had kept would count against the member."""
    Case(7027039).run()


def test_a_leader_with_room_for_one_entry_is_given_time_for_the_last_locks() -> None:
    """Each of five members takes three locks and releases them, at about one entry a second."""
    Case(7028179).run()


def test_a_change_that_was_lost_keeps_nobody_from_replacing_a_member() -> None:
    """The disk of a former leader still had one that the group has since overwritten. Whoever mends the group counted
    with it for ever, and so never asked."""
    Case(6000030).run()


def test_what_is_rare_happens_somewhere() -> None:
    totals = Totals()
    for seeds in (_EVENTFUL, *(range(first, first + _MORE) for first in range(1, _MOST, _MORE))):
        totals.add(run_chunk(seeds))
        told = [f"{f.kind}: {f.said}\n  replay: {Case(f.seed).command()} --trace" for f in totals.failures]
        assert not told, "\n".join(told)
        missing, met = _RARE - totals.seen.keys(), len(PROBES) - len(totals.never_met())
        if not missing and met >= _PROBES:
            return
        # To look on takes long, but comes to an end: it does not hang.
        faulthandler.cancel_dump_traceback_later()
    pytest.fail(f"in {totals.seeds} worlds there never was {sorted(missing)}, and only {met} probes were met")


@pytest.mark.parametrize("seed", range(300))
def test_troubles_leave_a_majority_that_can_promise_something(seed: int) -> None:
    knobs = draw(seed)
    unable = sum(priority < 0 for priority in knobs.priorities) + knobs.stay_dead
    assert 2 * unable < knobs.members


# ---------------------------------------------------------------------------------------------------------------------
# A failure can be seen again, and made smaller.


def test_a_failure_is_made_smaller_and_named_in_one_command() -> None:
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == "the vote is forgotten on stepping down")
    with applied(mutant):
        for seed in range(1, 200):
            try:
                before = Case(seed).world()
                before.run()
            except AssertionError as error:
                kind = kind_of(error)
                break
        smaller = shrink(Case(seed), tries=25)
        words = smaller.command().split()
        settings = [words[at + 1] for at, word in enumerate(words) if word == "--set"]
        only = words[words.index("--only") + 1].strip("'") if "--only" in words else None
        again = read_case(seed, settings, only)
        assert again == smaller
        with pytest.raises(AssertionError) as caught:
            again.run()
    assert kind_of(caught.value) == kind
    assert smaller != Case(seed), "nothing was left out"
    assert smaller.kept is None or len(smaller.kept) <= len(before.blows)
    again.run()


def test_a_word_that_is_no_knob_is_refused() -> None:
    with pytest.raises(ValueError, match="no knob"):
        read_case(1, ["conditions.weather=1.0"], None)


def test_every_probe_stands_where_it_says() -> None:
    assert len(set(PROBES)) == len(PROBES) >= 60
    with watched() as passed:
        Case(1).run()
    assert passed["a vote is given"]
    before = dict(passed)
    Case(1).run()
    assert passed == before
