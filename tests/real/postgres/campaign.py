"""Run workers on real PostgreSQL servers under faults, and check their histories.

Each scenario has its own server, and four busy workers with the default timings. Two of them use PgBouncer. In the
"newcomer" scenarios, a new process is the first to write after the fault. In the "previous" scenarios, two workers run
the previous release. The workers' wall clocks differ by 8 s. "full-disk" needs root.

No lock may have two valid holders, tokens and revisions must rise, and a write may be lost only if the database lost
it. If the old primary keeps accepting writes after a failover, the lock checks apply to each primary separately. The
campaign needs Debian's `postgresql`, `pgbouncer` and `faketime`.
"""

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from real.campaigns.command import Runner, table
from real.campaigns.parent import call_all
from real.postgres.campaign_checks import check_locks, check_writes
from real.postgres.campaign_harness import LARGE_VALUES, Deployment
from real.postgres.campaign_scenarios import SCENARIOS, add_worker, recover
from support.databases import Postgres

HEAD = ("scenario", "faults", "holds", "writes", "shared commits", "lost by the database", "violations")
#: A scenario with fewer holds or acknowledged writes has shown nothing.
_HOLDS_MIN, _WRITES_MIN = 15, 40
#: Seconds by which each worker's wall clock is ahead or behind.
_SKEW = 4.0


def run(name, template, directory):
    scenario, make_server = SCENARIOS[name]
    with (
        make_server(template=template) as server,
        Deployment(server, directory, skew=_SKEW, **LARGE_VALUES) as deployment,
    ):
        is_mixed = name.startswith("previous")
        for pooled, is_older in ((False, is_mixed), (False, False), (True, False), (True, is_mixed)):
            add_worker(deployment, pooled, is_older)
        recover(deployment)
        scenario(deployment)
        recover(deployment)
        call_all(deployment.alive, "stop_load")
        final, *others = call_all(deployment.alive, "entries")
        shared = len(deployment.shared_commits())
    assert all(other == final for other in others), "the workers' config maps differ"
    holds, (writes, lost) = check_locks(deployment), check_writes(deployment, final)
    assert deployment.faults and holds >= _HOLDS_MIN and writes >= _WRITES_MIN, f"only {holds} holds, {writes} writes"
    assert bool(lost) == bool(deployment.losses), f"{lost} writes were lost, so the scenario missed its purpose"
    return deployment.faults, holds, writes, shared, lost, "0" if deployment.split is None else "0 within each side"


def main():
    parser = argparse.ArgumentParser(prog="python tests postgres", description=__doc__)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"{', '.join(SCENARIOS)} (default: all)")
    parser.add_argument("--jobs", type=int, default=6, help="scenarios that run concurrently; they mostly wait")
    parser.add_argument("--keep", action="store_true", help="keep the logs and histories of scenarios that pass")
    options = parser.parse_args()
    if unknown := [name for name in options.scenarios if name not in SCENARIOS]:
        parser.error(f"unknown scenario {unknown[0]!r}. Choose from {', '.join(SCENARIOS)}.")
    names, runner = options.scenarios or list(SCENARIOS), Runner("postgres", keep=options.keep)
    with Postgres() as template, ThreadPoolExecutor(options.jobs) as pool:
        template.ask("CHECKPOINT")
        template.stop()
        results = [pool.submit(runner.attempt, name, partial(run, name, template)) for name in names]
        rows = [result.result() or ("", "", "", "", "", "FAILED") for result in results]
    print(table(HEAD, [(name, *map(str, row)) for name, row in zip(names, rows, strict=True)]))
    return runner.finish()


if __name__ == "__main__":
    sys.exit(main())
