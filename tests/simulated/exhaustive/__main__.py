"""Search one scope (``python tests exhaustive --terms 2 --entries 2 --crashes 1``), or all named scopes (``--known``).

Messages can always be lost, repeated and reordered without limit, so there are no options for that.
"""

import argparse
import sys

from simulated.exhaustive.known import LARGE, SMALL, problem_of
from simulated.exhaustive.scope import FREE, INSTANT, REAL, SLOW, Scope
from simulated.exhaustive.search import Outcome, Search
from simulated.exhaustive.trace import Trace


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python tests exhaustive", description=__doc__)
    parser.add_argument(
        "--known", action="store_true", help="search every scope of simulated.exhaustive.known (takes minutes)"
    )
    parser.add_argument(
        "--terms", type=int, default=2, help="the highest term in which a member campaigns (default: 2)"
    )
    parser.add_argument("--entries", type=int, default=2, help="the log length at which proposals stop (default: 2)")
    parser.add_argument(
        "--crashes", type=int, default=0, help="the total number of crashes of all members (default: 0)"
    )
    parser.add_argument(
        "--rounds", type=int, default=1, help="the rounds of each leader; more than 1 allows heartbeats (default: 1)"
    )
    parser.add_argument("--reads", type=int, default=0, help="the total number of reads (default: 0)")
    parser.add_argument(
        "--pre-votes", choices=[REAL, FREE, INSTANT], default=INSTANT, help="see simulated.exhaustive.scope"
    )
    parser.add_argument("--disks", choices=[SLOW, INSTANT], default=INSTANT, help="see simulated.exhaustive.scope")
    parser.add_argument(
        "--stickiness", action="store_true", help="voters may also refuse because they have a live leader"
    )
    parser.add_argument("--small-appends", action="store_true", help="one batch in each append")
    parser.add_argument("--change", action="append", default=[], help='a membership change, such as "remove c"')
    parser.add_argument("--joined", action="store_true", help="two messages may arrive within one iteration")
    parser.add_argument(
        "--old-messages", action="store_true", help="also deliver messages of older terms; adds many states"
    )
    parser.add_argument(
        "--harm-only",
        action="store_true",
        help="check only for user-visible harm, not for the broken invariants that cause it",
    )
    parser.add_argument(
        "--opening", default="", help='steps to run before the search, such as "a stands; a > b; b > a"'
    )
    parser.add_argument("--states", type=int, default=1 << 62, help="stop after this many states")
    parser.add_argument("--seconds", type=float, default=float("inf"), help="stop after this many CPU seconds")
    return parser.parse_args()


def scope_of(given: argparse.Namespace) -> Scope:
    return Scope(
        terms=given.terms,
        entries=given.entries,
        crashes=given.crashes,
        rounds=given.rounds,
        reads=given.reads,
        pre_votes=given.pre_votes,
        disk_answers=given.disks,
        stickiness=given.stickiness,
        small_appends=given.small_appends,
        joined=given.joined,
        changes=tuple(given.change),
        old_messages=given.old_messages,
        harm_only=given.harm_only,
        opening=tuple(words.strip() for words in given.opening.split(";") if words.strip()),
    )


def report(outcome: Outcome) -> None:
    rate = outcome.states / max(outcome.seconds, 1e-9)
    print(
        f"depth {outcome.depth}: {outcome.states} states, {outcome.frontier} of them new, {outcome.transitions} "
        f"transitions, {outcome.seconds:.0f} s, {rate:.0f} states/s",
        flush=True,
    )


def known() -> int:
    problems = 0
    for name, (scope, states) in {**SMALL, **LARGE}.items():
        outcome = Search(scope).run()
        problem = problem_of(outcome, states)
        problems += bool(problem)
        print(f"{name}: {outcome.describe()}{problem and f': {problem}'}", flush=True)
    return bool(problems)


def main() -> int:
    given = options()
    if given.known:
        return known()
    scope = scope_of(given)
    print(f"3 members, {scope.describe()}")
    outcome = Search(scope).run(max_states=given.states, max_seconds=given.seconds, progress=report)
    print(outcome.describe())
    if not outcome.violation:
        return 0
    trace = Trace(scope)
    again = trace.replay(outcome.steps)
    print(trace.text())
    print("replayed on live cores: " + (again or "NO VIOLATION"))
    return 1


if __name__ == "__main__":
    sys.exit(main())
