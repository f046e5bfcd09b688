"""Runs the long versions of the tests: ``python tests NAME [ARGUMENT ...]``, from the root of the repository.

``python tests NAME --help`` lists a command's options.
"""

import runpy
import sys

from support.checkout import ROOT
from support.utc import use_utc

COMMANDS = {
    "full": "all tests, including the slow ones, in parts of at most 30 minutes",
    "repeat": "the real tests that you changed, several times under CPU load",
    "record-api": "records the documented API of a release, which later changes are checked against",
    "record-programs": "records how the ordinary programs behave on a release, for the comparison with later changes",
    "conformance": "the public API on every entry point, with a matrix of the results",
    "macos": "tests without the facilities that macOS lacks",
    "wine": "tests on a Windows Python under Wine",
    "newer-servers": "the tests of etcd and of the alerts, on the servers of a newer Debian suite",
    "new-seeds": "the random simulations below with new seeds, as before a release",
    "simulation": "whole groups in virtual time, under every fault, seed after seed",
    "mutants": "known bugs, injected one at a time, and how soon the simulation catches each",
    "commits": "two-phase commits in virtual time, with coordinators that die anywhere",
    "paxos": "random schedules of the registers alone, and of three-phase commit",
    "scheduling": "schedules in virtual time: with faulty workers, or for months with outages and restarts",
    "shards": "shards in virtual time, with kills, pauses and partitions of workers and members",
    "elastic": "elastic groups in virtual time: roll-outs, scaling, kills and bootstrap by DNS",
    "postgres-simulation": "the PostgreSQL backend in virtual time: failovers, restores, clock steps, kills and pauses",
    "exhaustive": "every order of events, in a scope of your choice",
    "fuzz": "coverage-guided fuzzing of all code that reads untrusted bytes",
    "faults": "real processes, sockets and disks under real faults",
    "locks": "eight contenders for one lock under real faults",
    "transactions": "the crash matrix of two-phase commit, on PostgreSQL and SQLite",
    "postgres": "workers on PostgreSQL: kills, pauses, crashes, a full disk, clock steps, restores and failovers",
    "registers": "gaps and rates of registers beside those of the map",
    "membership": "adding, removing and replacing members under load; API misuse; hundreds of clients",
    "opening": "processes that share a member, with repeated kills of the process that runs it",
    "deployed": "three hosts with keys, forked workers and cached clients, under partitions, resets, kills and pauses",
    "rollouts": "elastic groups of real processes: roll-outs, scaling, killed voters, stale DNS",
    "kubernetes": "the Kubernetes guide's application, on a real cluster: rollouts, drains, killed nodes, scaling",
    "sharded": "shards on forked workers with keys: kills, pauses, gunicorn, roll-outs, and the time without an owner",
    "scheduled": "a schedule on forked workers: kills, pauses, blocked event loops, restarts and workers of 0.3.0",
    "starved": "the write latency of a group whose leader runs in a CPU-bound application",
    "hostile": "a group with keys under ten attacks",
    "scale": "a million keys",
    "growth": "the bytecodes of calls and of an idle second, beside 10, 100 and 1,000 locks, watches and so on",
    "drill": "three hosts with one hidden fault, for an operator to find and repair",
}
_CAMPAIGNS = ("faults", "locks", "membership", "deployed", "starved", "hostile", "scale", "drill")
_MODULES = {
    **{name: f"real.campaigns.{name}" for name in _CAMPAIGNS},
    **{name: f"simulated.{name}" for name in ("simulation", "paxos", "shards", "elastic", "exhaustive")},
    **{name: f"real.{name}" for name in ("conformance", "transactions", "opening")},
    "commits": "simulated.transactions",
    "scheduling": "simulated.jobs",
    "registers": "real.paxos",
    "fuzz": "pure.fuzz",
    "growth": "real.features.growth",
    "full": "support.full_suite",
    "repeat": "support.repeat",
    "newer-servers": "support.newer_servers",
    "new-seeds": "support.new_seeds",
    "record-api": "real.released.api",
    "record-programs": "real.released.record",
    "macos": "support.other_systems.macos",
    "wine": "support.other_systems.wine",
    "sharded": "real.campaigns.shards",
    "scheduled": "real.campaigns.schedules",
    "mutants": "simulated.simulation.mutant_search",
    "postgres-simulation": "simulated.postgres.simulate",
    "rollouts": "real.elastic.rollouts",
    "kubernetes": "real.k8s",
    "postgres": "real.postgres.campaign",
}


def main() -> int:
    name = sys.argv[1] if len(sys.argv) > 1 else ""
    if name not in COMMANDS:
        print(f"usage: python tests NAME [ARGUMENT ...]\n\n{_listed()}", file=sys.stderr)
        return 2
    # Prefer the checkout to an installed coord.
    sys.path.insert(0, str(ROOT))
    use_utc()
    del sys.argv[1]
    runpy.run_module(_MODULES[name], run_name="__main__", alter_sys=True)
    return 0


def _listed() -> str:
    return "\n".join(f"  {name:21}{what}" for name, what in COMMANDS.items())


if __name__ == "__main__":
    sys.exit(main())
