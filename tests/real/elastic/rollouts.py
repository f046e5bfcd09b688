"""Run the acceptance scenarios of elastic groups on real processes, with default options, and print measurements."""

import argparse
import random
import shutil
import sys
import tempfile
import traceback
from collections.abc import Iterator
from pathlib import Path

from real.elastic import acceptance
from real.elastic.acceptance import Results
from real.elastic.loopback import MODES, LoopbackFleet
from support.releases import PREVIOUS, unpack

#: The full size of each scenario, and what the size counts.
SCENARIOS = {
    "roll-out": (40, "roll-outs of three replicas"),
    "scale": (30, "replicas at the peak of 3, N, 3, 1, 3"),
    "sigterm": (3, "times SIGTERM to all three voters of six members"),
    "kill": (30, "voters killed, one every 20 s"),
    "stale-dns": (10, "starts of 3 to 12 pods, with DNS answers up to 30 s stale"),
    "partition": (300, "seconds that three new pods must wait for a paused group"),
    "recreate": (20, "times all pods killed right after a grant"),
    "releases": (8, "times recreated by this and the previous release in turn, after a roll-out, with clock skew"),
    "no-majority": (150, 'seconds that the last of three pods must wait, with "wait"'),
    "majority": (3, 'times two of three pods killed, with "recover"'),
    "rest": (60, "seconds of nine idle pods"),
}


def run(name: str, size: int, directory: Path, modes: list[str], rng: random.Random) -> Iterator[Results]:
    if name == "stale-dns":
        for number in range(size):
            (directory / str(number)).mkdir()
            with LoopbackFleet(directory / str(number), modes=modes, pace=0.5) as fleet:
                yield acceptance.start_with_stale_dns(fleet, rng.randint(3, 12), 30.0, rng)
        return
    if name == "rest":
        with LoopbackFleet(directory, modes=modes, pace=0) as fleet:
            yield acceptance.rest(fleet, size)
        return
    if name == "releases":
        with LoopbackFleet(directory, modes=modes) as fleet:
            yield from acceptance.mix_releases(fleet, unpack(PREVIOUS, directory), size)
        return
    if name == "majority":
        with LoopbackFleet(directory, modes=modes, on_majority_lost="recover") as fleet:
            yield acceptance.bootstrap(fleet)
            for _ in range(size):
                yield acceptance.recover_majority(fleet, 3)
        return
    # Thirty pods at the usual pace would need more than two cores.
    with LoopbackFleet(directory, modes=modes, pace=0.5 if name == "scale" else 0.1) as fleet:
        yield acceptance.bootstrap(fleet)
        yield {
            "roll-out": lambda: acceptance.roll_out(fleet, size),
            "scale": lambda: acceptance.scale(fleet, [size, 3, 1, 3]),
            "sigterm": lambda: acceptance.terminate_all_voters(fleet, size),
            "kill": lambda: acceptance.kill_voters(fleet, size, 20.0, rng),
            "partition": lambda: acceptance.start_beside_unreachable_group(fleet, size),
            "no-majority": lambda: acceptance.wait_without_majority(fleet, size),
            "recreate": lambda: acceptance.recreate(fleet, size),
        }[name]()


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python tests rollouts",
        description=__doc__,
        epilog="\n".join(f"{name:12}{size} {unit}" for name, (size, unit) in SCENARIOS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO[=SIZE]", help="default: all, at the sizes below")
    parser.add_argument("--mode", choices=MODES, action="append", help="where members run (default: in rotation)")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000), help="default: a random one")
    parser.add_argument("--keep", action="store_true", help="keep the logs and histories of a clean run too")
    options = parser.parse_args()
    chosen = [text.partition("=")[::2] for text in options.scenarios or SCENARIOS]
    for name, size in chosen:
        if name not in SCENARIOS or (size and not (size.isdigit() and int(size))):
            parser.error(f"expected one of {', '.join(SCENARIOS)}, optionally with a positive size, as in roll-out=5")
    failed = False
    for name, size in chosen:
        count = int(size or SCENARIOS[name][0])
        directory = Path(tempfile.mkdtemp(prefix="coord-pods-"))
        print(f"{name}: {count} {SCENARIOS[name][1]}; seed {options.seed}, in {directory}", flush=True)
        try:
            for results in run(name, count, directory, options.mode or list(MODES), random.Random(options.seed)):
                print("  " + ", ".join(f"{what}: {value}" for what, value in results.items()), flush=True)
        except AssertionError:
            traceback.print_exc()
            print(f"FAILED: {name}. Logs and histories are in {directory}.", flush=True)
            failed = True
        else:
            if not options.keep:
                shutil.rmtree(directory)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
