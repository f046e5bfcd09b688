"""The long forms of the tests: ``python tests NAME [ARGUMENT ...]``, from the root of the repository.

Each has a small part in every run of the tests; ``--help`` after its name tells how long and how much it can be.
"""

from __future__ import annotations

import runpy
import sys

from support.checkout import IMPORT_ROOTS, ROOT

COMMANDS = {
    "conformance": "the public API on every entry point, with a matrix of the results",
    "simulation": "whole groups in virtual time, under every fault, seed after seed",
    "mutants": "known bugs, injected one at a time, and how soon the simulation catches each",
    "commits": "two-phase commits in virtual time, with coordinators that die anywhere",
    "paxos": "random schedules of the registers alone, and of three-phase commit",
    "scheduling": "schedules for days or months in virtual time, with outages, restarts and changes of leader",
    "shards": "shards in virtual time, with kills, pauses and partitions of workers and members",
    "elastic": "elastic groups in virtual time: roll-outs, scaling, kills and bootstrap by DNS",
    "exhaustive": "every order of events, in a scope of your choice",
    "fuzz": "hostile bytes, guided by coverage, for everything that reads any",
    "faults": "real processes, sockets and disks under real faults",
    "locks": "eight contend for one lock under real faults",
    "transactions": "the crash matrix of two-phase commit, on PostgreSQL and SQLite",
    "registers": "gaps and rates of registers beside those of the map",
    "membership": "members that come, go and are replaced under load; misuse; crowds of clients",
    "opening": "processes that share a member, and the one that runs it killed again and again",
    "deployed": "three hosts with keys, forked workers and cached clients, under partitions, resets, kills and pauses",
    "rollouts": "elastic groups of real processes: roll-outs, scaling, killed voters, stale DNS",
    "kubernetes": "the Kubernetes guide's application, rolled out in network namespaces with gunicorn and dnsmasq",
    "sharded": "shards on forked workers with keys: kills, pauses, gunicorn, roll-outs, and the time without an owner",
    "starved": "what a busy host costs the group that it leads",
    "hostile": "a group with keys under ten attacks",
    "scale": "a million keys",
}
_CAMPAIGNS = ("faults", "locks", "membership", "deployed", "starved", "hostile", "scale")
#: Commands whose module has another name.
_MODULES = {
    **{name: f"campaigns.{name}" for name in _CAMPAIGNS},
    "sharded": "campaigns.shards",
    "mutants": "simulation.mutant_search",
    "rollouts": "elastic.rollouts",
    "kubernetes": "elastic.kubernetes",
}


def main() -> int:
    name = sys.argv[1] if len(sys.argv) > 1 else ""
    if name not in COMMANDS:
        print(f"usage: python tests NAME [ARGUMENT ...]\n\n{_listed()}", file=sys.stderr)
        return 2
    # The checkout comes before what is installed: it is what is being worked on.
    sys.path[:0] = [str(ROOT), *map(str, IMPORT_ROOTS)]
    del sys.argv[1]
    runpy.run_module(_MODULES.get(name, name), run_name="__main__", alter_sys=True)
    return 0


def _listed() -> str:
    return "\n".join(f"  {name:12}{what}" for name, what in COMMANDS.items())


if __name__ == "__main__":
    sys.exit(main())
