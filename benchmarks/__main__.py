"""Run the same workloads on coord and on the other installed systems, in interleaved rounds."""

import argparse
import contextlib
import json
import sys
import tempfile
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from benchmarks import report
from benchmarks.processes import Failed, Ports, temporary_directory
from benchmarks.systems import Group, Terms
from benchmarks.systems.embedded_coord import Coord, CoordWithLeases
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.pysyncobj import PySyncObj, PySyncObjTuned
from benchmarks.systems.redis import Redis
from benchmarks.systems.zookeeper import ZooKeeper
from benchmarks.workloads import DEPLOYED, NETWORK_ROWS, NETWORK_TABLES, WORKLOADS, Plan, Workload
from coord.cli.diagnostics.load import KEYS

PEERS: dict[str, tuple[type[Group], ...]] = {
    "etcd": (Etcd,),
    "zookeeper": (ZooKeeper,),
    "redis": (Redis,),
    "pysyncobj": (PySyncObj, PySyncObjTuned),
}

#: Names that `--workloads` accepts for several workloads.
SELECTIONS = {
    "deployed": [name for name, workload in WORKLOADS.items() if workload.table],
    **{table: [name for name, workload in WORKLOADS.items() if workload.table == table] for table in DEPLOYED},
    "network": [f"{table}-{row}" for table in NETWORK_TABLES for row in NETWORK_ROWS],
    "in-process": [name for name, workload in WORKLOADS.items() if not workload.table and not workload.long],
    "all": list(WORKLOADS),
}


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def takes_part(kind: type[Group], name: str) -> bool:
    workload = WORKLOADS[name]
    if workload.peer:
        return kind.name in (Coord.name, workload.peer)
    return kind.only is None or name in kind.only


def batches(names: Iterable[str]) -> list[list[str]]:
    """Split workloads into lists that can run on the same groups."""
    found: dict[str | None, list[str]] = {}
    for name in names:
        workload = WORKLOADS[name]
        found.setdefault(None if workload.terms is None else workload.table or name, []).append(name)
    return list(found.values())


class Run:
    """One benchmark run, with its directory, its settings and its results so far."""

    def __init__(self, directory: Path, plan: Plan, rounds: int, found: report.Found) -> None:
        self.directory, self.plan, self.rounds, self.found = directory, plan, rounds, found
        self._ports = Ports()

    def measure(self, kinds: Iterable[type[Group]], names: Sequence[str]) -> None:
        """Run the workloads in order on the same groups. The groups use the settings of the first workload."""
        workload = WORKLOADS[names[0]]
        with contextlib.ExitStack() as stack:
            groups = [
                kind(Path(tempfile.mkdtemp(dir=self.directory)), self._ports, workload.terms or Terms())
                for kind in kinds
                if any(takes_part(kind, name) for name in names)
            ]
            groups = [group for group in groups if self._try(group, "starting", self._start, stack)]
            groups = [group for group in groups if self._try(group, "getting ready", self._prepare, workload)]
            for name in names:
                self._take_turns(groups, name)

    def _start(self, group: Group, stack: contextlib.ExitStack) -> None:
        stack.callback(group.stop)
        group.start()

    def _prepare(self, group: Group, workload: Workload) -> None:
        """Write the keys that read workloads need, and warm up the system (a JVM needs this)."""
        leader = group.leader()
        group.ask(leader, "fill", entries=2 * KEYS, keys=KEYS)
        group.ask(leader, "closed loop", call="put", callers=16, seconds=self.plan.seconds)
        workload.prepare(group, self.plan)
        say(f"{group.name}: {leader} leads")

    def _take_turns(self, groups: Iterable[Group], name: str) -> None:
        """Measure all groups in interleaved rounds, so that other load on the machine affects them equally."""
        workload = WORKLOADS[name]
        able = [group for group in groups if takes_part(type(group), name)]
        for turn in range(1 if workload.once else self.rounds):
            self.found.calibrate(self.directory)
            say(f"{name}, round {turn + 1}")
            able = [group for group in able if self._try(group, name, self._take_turn, name)]

    def _take_turn(self, group: Group, name: str) -> None:
        measurement = WORKLOADS[name].measure(group, self.plan)
        self.found.add(group, name, measurement)
        say(f"  {group.name}: {measurement.value:,.6g} {WORKLOADS[name].unit}")

    def _try[T](self, group: Group, name: str, act: Callable[[Group, T], None], argument: T) -> bool:
        """Call `act`. Return False if the system failed or does not support the step, so that the run can skip it."""
        try:
            act(group, argument)
        except NotImplementedError:
            return False
        except Failed as problem:
            self.found.failures.append(f"{group.name} failed in {name!r}: {problem}")
            say(self.found.failures[-1])
            return False
        return True


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument(
        "--peers", default="all", help=f"systems to compare with: {', '.join(PEERS)}, all or none (default: all)"
    )
    parser.add_argument("--workloads", default="", help=f"workloads to run: {', '.join([*WORKLOADS, *SELECTIONS])}")
    parser.add_argument("--rounds", type=int, help="number of measurements per system and workload (default: 5)")
    parser.add_argument("--seconds", type=float, help="duration of each measurement (default: 2)")
    parser.add_argument("--rate", type=float, default=500.0, help="writes per second in 'paced' (default: 500)")
    parser.add_argument("--entries", type=int, help="entries written by 'restart' and 'memory' (default: 1000000)")
    parser.add_argument("--spread", action="store_true", help="spread an embedded library's callers over all members")
    parser.add_argument("--quick", action="store_true", help="run a smoke test: 1 round, 0.5 s, 20000 entries")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all results to FILE as JSON")
    parser.add_argument("--svg", type=Path, metavar="FILE", help="write a chart of the ratios to FILE")
    args = parser.parse_args()
    for name, usual, quick in (("rounds", 5, 1), ("seconds", 2.0, 0.5), ("entries", 1_000_000, 20_000)):
        if getattr(args, name) is None:
            setattr(args, name, quick if args.quick else usual)
    names = (args.workloads or "deployed,in-process").split(",")
    args.workloads = list(dict.fromkeys(each for name in names for each in SELECTIONS.get(name, [name])))
    args.peers = {"all": list(PEERS), "none": []}.get(args.peers, args.peers.split(","))
    for option, asked, known in (("--workloads", names, [*WORKLOADS, *SELECTIONS]), ("--peers", args.peers, [*PEERS])):
        if unknown := [name for name in asked if name not in known]:
            parser.error(f"{option}: unknown name {unknown[0]!r}. Choose from {', '.join(known)}")
    return args


def main() -> int:
    args = arguments()
    kinds: list[type[Group]] = [Coord, CoordWithLeases]
    for name in args.peers:
        if missing := PEERS[name][0].missing():
            say(f"Skipping {name} because it is not installed. To install it, run: {missing}")
        else:
            kinds += PEERS[name]
    kinds = [kind for kind in kinds if any(takes_part(kind, name) for name in args.workloads)]
    found, interrupted = report.Found(kinds), False
    try:
        with temporary_directory() as directory:
            run = Run(directory, Plan(args.seconds, args.rate, args.entries, args.spread), args.rounds, found)
            for names in batches(args.workloads):
                run.measure(kinds, names)
    except KeyboardInterrupt:
        interrupted = True
        say("Interrupted. Results so far:")
    finally:
        # A run takes a long time, so keep its results even after an error.
        if args.json:
            args.json.write_text(json.dumps(found.to_json(), indent=1) + "\n")
        if args.svg:
            args.svg.write_text(report.svg(found))
        print(report.markdown(found))
    return 130 if interrupted else int(bool(found.failures))


if __name__ == "__main__":
    sys.exit(main())
