"""Many worlds, each with its own troubles: nothing promised is broken in any, and each recovers.

They are the same in every run. ``python tests simulation --count 1000`` runs new ones; what those find becomes a story.
"""

from __future__ import annotations

import faulthandler

import pytest

from simulation.case import Case, kind_of, read_case
from simulation.knobs import draw
from simulation.mutant import MUTANTS, applied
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
    "progress under steady load",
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


#: Seeds that have failed, by what has to hold in each.
_MENDED = {
    "a change that was lost keeps nobody from replacing a member": 6000030,
    "a removal that needs force is given up": 7010473,
    "a former member does not come back with a disk that lies": 7027039,
    "a leader with room for one entry is given time for the last locks": 7028179,
    "a replaced member that still runs is lost as an acceptor": 7110744,
    "a member says that its log is damaged though the rest does not fit its snapshot": 7112723,
    "two of three elect a leader though the one without a log has the newer term": 7138019,
    "a new leader reaches a member's successor, though it has listened to the predecessor": 7201299,
}


@pytest.mark.parametrize("seed", _MENDED.values(), ids=_MENDED)
def test_a_world_that_once_failed(seed: int) -> None:
    Case(seed).run()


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
