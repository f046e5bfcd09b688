"""Apply each mutant in turn, and report how many seeds the simulation needs to catch it.

``python tests mutants`` prints a table. ``--tries`` repeats each search from several seeds and reports the median.
``--record`` stores the seed that catches each mutant, for the regular test run.
"""

from __future__ import annotations

import argparse
import logging
import math
import os
import re
import statistics
import sys
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from itertools import repeat
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from simulated.simulation.caught import Catch
    from simulated.simulation.mutation import Mutant

#: A mutant that survives this many seeds counts as missed.
BUDGET = 2000
#: When recording, seeds below this one are tried in the order of their simulated duration.
_NEAR = 26
#: The distance between the first seeds of two tries, so that they share no seed.
_APART = 100_000
MISSED, BROKEN = "missed", "unexpected exception"
LIVENESS, LINEARIZABILITY, SCENARIO, INVARIANT = "liveness", "linearizability", "scenario", "stated invariant"
#: Checkers whose messages have no code such as "R2:", by a phrase of the message.
_BY_WORDS = {
    "lost durable data": "recovery",
    "reports damage on an intact disk": "recovery",
    "cannot start": "recovery",
    "has stopped itself": "self-check",
    "it was reported as withdrawn": "fate",
    "FIFO order violated": "fate",
}
_CODE = re.compile(r"\b[A-Z]\d\b(?=:)")
#: Any other checker.
_RULE = "rules"


class SearchResult(NamedTuple):
    """The result of searching for one mutant."""

    name: str
    #: The number of seeds tried, or 0 if the mutant was not caught.
    seeds: int
    #: The kind of checker that caught the mutant, or MISSED, or BROKEN.
    checker: str
    #: The first line of the failure message.
    message: str
    seconds: float


def search(name: str, start: int = 1, budget: int = BUDGET, chaos_seconds: float = math.inf) -> SearchResult:
    """Try consecutive seeds until a checker or an assertion in coord detects the mutant."""
    from simulated.simulation.mutants import MUTANTS, applied

    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == name)
    began, number, checker, message = time.perf_counter(), 0, MISSED, ""
    # Warnings are expected.
    logging.disable(logging.CRITICAL)
    try:
        with applied(mutant):
            for number in range(1, budget + 1):
                try:
                    mutant.try_seed(start + number - 1, chaos_seconds)
                except AssertionError as error:
                    checker, message = checker_of(error), str(error).partition("\n")[0]
                    break
    except Exception as error:
        # A NameError, for example, means that the mutant is out of date. It does not count as caught.
        where = traceback.extract_tb(error.__traceback__)[-1]
        checker, message = BROKEN, f"{error!r} in {where.name}, seed {start + number - 1}"
    finally:
        logging.disable(logging.NOTSET)
    seeds = 0 if checker in (MISSED, BROKEN) else number
    return SearchResult(name, seeds, checker, message, time.perf_counter() - began)


def checker_of(error: AssertionError) -> str:
    """Return the kind of checker that raised `error`."""
    from coord.testing.history import HistoryViolation
    from simulated.simulation.simulator import Stuck
    from simulated.simulation.truth import Violation

    message = str(error).partition("\n")[0]
    if isinstance(error, Stuck):
        return LIVENESS
    if isinstance(error, HistoryViolation):
        return LINEARIZABILITY
    if isinstance(error, Violation):
        code = _CODE.search(message)
        by_words = [checker for words, checker in _BY_WORDS.items() if words in message]
        return by_words[0] if by_words else code.group() if code else _RULE
    where = Path(traceback.extract_tb(error.__traceback__)[-1].filename)
    return SCENARIO if where.name.startswith("scenarios") else INVARIANT


def cheapest(name: str, tries: int, budget: int) -> Catch | None:
    """Return the cheapest of the first `tries` simulations that catch the mutant, or None if none does.

    The recorded seed is tried first, then the seeds with the shortest simulations.
    """
    from simulated.simulation import caught
    from simulated.simulation.mutants import MUTANTS, applied

    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == name)
    known = caught.read().get(name)
    seeds = [*sorted(range(1, _NEAR), key=mutant.length), *range(_NEAR, budget + 1)]
    found: list[tuple[float, Catch]] = []
    for seed in dict.fromkeys([known.seed, *seeds] if known else seeds):
        if len(found) == tries:
            break
        began = time.process_time()
        if search(name, seed, 1).seeds:
            logging.disable(logging.CRITICAL)
            with applied(mutant):
                catch = caught.Catch(seed, mutant.shown_by(seed))
            mutant.try_seed(*catch)
            found.append((time.process_time() - began, catch))
    return min(found)[1] if found else None


def record(mutants: list[Mutant], tries: int, budget: int, jobs: int) -> list[str]:
    """Record the seeds that catch `mutants`, and return the names of the mutants that were missed."""
    from simulated.simulation import caught
    from simulated.simulation.mutants import MUTANTS

    names = [mutant.name for mutant in mutants]
    with ProcessPoolExecutor(jobs) as pool:
        found = dict(zip(names, pool.map(cheapest, names, repeat(tries), repeat(budget)), strict=True))
    catches = {name: catch for name, catch in {**caught.read(), **found}.items() if catch}
    caught.write(caught.together([mutant for mutant in MUTANTS if mutant.name in catches], catches))
    return [name for name, catch in found.items() if catch is None]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests mutants", description=__doc__)
    parser.add_argument("--budget", type=int, default=BUDGET, help="maximum number of seeds for each mutant and try")
    parser.add_argument("--tries", type=int, default=1, help="number of searches, each from another seed")
    parser.add_argument("--only", default="", help="select mutants with this text in their name or origin")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1)
    parser.add_argument("--record", action="store_true", help="record the fastest seed instead of printing a table")
    options = parser.parse_args()
    from simulated.simulation.mutants import MUTANTS

    mutants = [mutant for mutant in MUTANTS if options.only in f"{mutant.name} {mutant.origin}"]
    if not mutants:
        parser.error(f"no mutant has {options.only!r} in its name or origin")
    if options.record:
        missed = record(mutants, options.tries, options.budget, options.jobs)
        print("\n".join(f"not caught: {name}" for name in missed) or f"{len(mutants)} caught")
        return bool(missed)
    results: dict[str, list[SearchResult]] = {}
    print(_columns(options.tries))
    with ProcessPoolExecutor(options.jobs) as pool:
        futures = {
            mutant.name: [
                pool.submit(search, mutant.name, 1 + number * _APART, options.budget) for number in range(options.tries)
            ]
            for mutant in mutants
        }
        for mutant in mutants:
            found = results[mutant.name] = [future.result() for future in futures[mutant.name]]
            print(_row(mutant, found, options.budget), flush=True)
    print("", *summary(results, options.budget), sep="\n")
    return any(not one.seeds for found in results.values() for one in found)


def _columns(tries: int) -> str:
    return f"| mutant | origin | seeds, median of {tries} | caught by | seconds |\n|---|---|--:|---|--:|"


def _row(mutant: Mutant, found: list[SearchResult], budget: int) -> str:
    oracles = list(dict.fromkeys(one.checker for one in found))
    seconds = statistics.mean(one.seconds for one in found)
    return f"| {mutant.name} | {mutant.origin} | {_median(found, budget):g} | {', '.join(oracles)} | {seconds:.1f} |"


def _median(found: list[SearchResult], budget: int) -> float:
    return statistics.median(one.seeds or budget for one in found)


def summary(results: dict[str, list[SearchResult]], budget: int) -> Iterator[str]:
    """Yield a summary in Markdown."""
    missed = [one for found in results.values() for one in found if not one.seeds]
    caught = len(results) - len({one.name for one in missed})
    medians = {name: _median(found, budget) for name, found in results.items()}
    worst = max((one.seeds, one.name) for found in results.values() for one in found)
    median = f"Median of the medians: {statistics.median(medians.values()):g} seeds"
    yield f"{caught} of {len(results)} caught. {median}; worst of all tries: {worst[0]} seeds ({worst[1]})."
    for one in missed:
        yield f"\nNot caught: {one.name}: {one.checker} {one.message}"
    yield "\n| kind of checker | caught it first, in some try | in every try |\n|---|--:|--:|"
    kinds = {name: {one.checker for one in found} for name, found in results.items()}
    for kind in sorted({kind for some in kinds.values() for kind in some}):
        first = sum(kind in some for some in kinds.values())
        alone = sum(some == {kind} for some in kinds.values())
        yield f"| {kind} | {first} | {alone} |"


if __name__ == "__main__":
    sys.exit(main())
