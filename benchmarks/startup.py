"""Measure the CPU time and the resident memory that coord adds to a worker, compared with an empty interpreter.

The bytecode is cached, and the member starts on a new data directory. Linux only.
"""

import argparse
import statistics
import sys
from contextlib import ExitStack
from pathlib import Path

from benchmarks.processes import JsonProcess, temporary_directory, use_default_environment

_EMPTY = "empty interpreter"
_START = "import coord; here = coord.from_env(data_dir=sys.argv[1]); here.start()"
#: The workers of one round, in the order of their start. The first to start coord runs the member.
_WORKERS = {
    _EMPTY: "",
    "`import coord`": "import coord",
    "import and start, in the worker that runs the member": _START,
    "import and start, in a worker that attaches": _START,
}
#: Answers one request without importing `json`, which is a part of coord's cost.
_PROGRAM = """
import sys
%s
input()
print('{"outcome": "done", "result": null}', flush=True)
input()
"""


def _round(directory: Path, number: int) -> dict[str, tuple[float, float]]:
    """Return the CPU time in ms and the memory in MB of each worker, as soon as it has started."""
    python = [sys.executable, "-X", f"pycache_prefix={directory / 'bytecode'}"]
    used = {}
    with ExitStack() as stack:
        for name, code in _WORKERS.items():
            worker = JsonProcess([*python, "-c", _PROGRAM % code, str(directory / str(number))], directory / "worker")
            stack.callback(worker.stop)
            worker.ask("start")
            seconds = worker.processor()
            memory = worker.memory()
            if seconds is None or memory is None:
                raise worker.died()
            used[name] = (1000 * seconds, memory / 1e6)
    return used


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.startup", description=__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    arguments = parser.parse_args()
    if arguments.rounds < 1:
        parser.error("--rounds must be positive")
    if sys.platform != "linux":
        parser.error("this benchmark needs Linux")
    use_default_environment()
    with temporary_directory() as directory:
        _round(directory, 0)  # compiles the bytecode
        rounds = [_round(directory, 1 + number) for number in range(arguments.rounds)]
    print("| | added CPU time | added memory |\n|---|---:|---:|")
    for name in list(_WORKERS)[1:]:
        time, memory = (statistics.median(used[name][at] - used[_EMPTY][at] for used in rounds) for at in (0, 1))
        print(f"| {name} | {time:.0f} ms | {memory:.0f} MB |")
    time, memory = (statistics.median(used[_EMPTY][at] for used in rounds) for at in (0, 1))
    print(f"\nThe empty interpreter uses {time:.0f} ms and {memory:.0f} MB.")


if __name__ == "__main__":
    main()
