"""Random simulations with fixed seeds: no invariant is violated, and the group recovers.

``python tests simulation --count 1000`` runs new seeds. Turn any failure that it finds into a scenario.
"""

import faulthandler

import pytest

from simulated.simulation.case import Case, kind_of, read_case
from simulated.simulation.knobs import NEVER, draw
from simulated.simulation.mutants import MUTANTS, applied
from simulated.simulation.probes import PROBES, watched
from simulated.simulation.run import Totals, run_chunk
from simulated.simulation.shrink import shrink
from support.slow import slow_after

#: Events that must occur in some simulation. Otherwise the simulations are too quiet to be meaningful.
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
    "lock lost: revoked",
    "lock shared",
    "lock taken from the cache",
    "misdirected",
    "progress under steady load",
    "protocol raised",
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


#: Together, these seeds produce all of those events and reach `_PROBES` probes.
_EVENTFUL = (35, 27, 42, 77, 18, 59, 14, 65, 2, 7, 76, 25, 74, 54, 46, 307, 845, 6182)
_PROBES = 120
#: If they stop doing so after a code change, more seeds are tried: the batch size, and the limit.
_MORE, _MOST = 25, 600
#: Limits the chaos phase of the other seeds. `python tests simulation` has no such limit.
_CHAOS_SECONDS = 5.0


@pytest.mark.parametrize("seed", slow_after(1, [seed for seed in range(1, 131) if seed not in _EVENTFUL]))
def test_a_group_stays_safe_and_recovers(seed: int) -> None:
    case = Case(seed)
    case.with_change("chaos", min(_CHAOS_SECONDS, case.knobs().chaos)).run()


@pytest.mark.parametrize("seed", _EVENTFUL)
def test_an_eventful_seed(seed: int) -> None:
    Case(seed).run()


#: Seeds that once failed, by the behaviour that each one checks.
_REGRESSION_SEEDS = {
    "a change that was lost keeps nobody from replacing a member": 6000030,
    "a removal that needs force is given up": 7010473,
    "a former member does not come back with a disk that lies": 7027039,
    "a leader with room for one entry is given time for the last locks": 7028179,
    "a replaced member that still runs is lost as an acceptor": 7110744,
    "a member says that its log is damaged though the rest does not fit its snapshot": 7112723,
    "two of three elect a leader though the one without a log has the newer term": 7138019,
    "a new leader reaches a member's successor, though it has listened to the predecessor": 7201299,
    "a disk is not damaged while the second of two pending additions could make it a needed voter": 985665508,
}


@pytest.mark.parametrize("seed", _REGRESSION_SEEDS.values(), ids=_REGRESSION_SEEDS)
def test_a_seed_that_once_failed(seed: int) -> None:
    Case(seed).with_change("revoke_every", NEVER).run()  # revocations would change the history that failed


@pytest.mark.slow
def test_the_simulations_cover_rare_events() -> None:
    totals = Totals()
    for seeds in (_EVENTFUL, *(range(first, first + _MORE) for first in range(1, _MOST, _MORE))):
        totals.add(run_chunk(seeds))
        failures = [f"{f.kind}: {f.message}\n  replay: {Case(f.seed).command()} --trace" for f in totals.failures]
        assert not failures, "\n".join(failures)
        missing, met = _RARE - totals.seen.keys(), len(PROBES) - len(totals.never_met())
        if not missing and met >= _PROBES:
            return
        # Trying more seeds may exceed the hang timeout, but is bounded.
        faulthandler.cancel_dump_traceback_later()
    pytest.fail(f"in {totals.seeds} simulations, {sorted(missing)} never occurred, and {met} probes were reached")


def test_the_drawn_faults_leave_a_working_majority() -> None:
    for seed in range(300):
        knobs = draw(seed)
        unable = sum(priority < 0 for priority in knobs.priorities) + knobs.stay_dead
        assert 2 * unable < knobs.members, f"seed {seed}"


# ---------------------------------------------------------------------------------------------------------------------
# Replaying and shrinking failures.


def test_a_failure_shrinks_to_a_command_that_reproduces_it() -> None:
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == "the vote is forgotten on stepping down")
    with applied(mutant):
        for seed in range(1, 200):
            try:
                before = Case(seed).build()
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
    assert smaller.kept is None or len(smaller.kept) <= len(before.injected)
    again.run()


def test_an_unknown_knob_is_rejected() -> None:
    with pytest.raises(ValueError, match="is not a knob"):
        read_case(1, ["conditions.weather=1.0"], None)


def test_every_probe_applies_and_is_reverted() -> None:
    assert len(set(PROBES)) == len(PROBES) >= 60
    with watched() as passed:
        Case(1).run()
    assert passed["a vote is given"]
    before = dict(passed)
    Case(1).run()
    assert passed == before
