"""`python -m benchmarks.schedule_sets`: the cost of a set's items, beside the same number of ordinary schedules.

Four worker processes share one data directory, and the first also runs the member. All options of coord have their
defaults. Linux only. The exit code is 1 if an item ran twice or did not run.
"""

import argparse
import sys
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from statistics import mean

from benchmarks.processes import Failed, JsonProcess, temporary_directory

WORKERS = 4
#: A worker is quiet when it uses less than this share of a core for this many seconds.
QUIET_SHARE = 0.03
QUIET_SECONDS = 1.0
#: Seconds for the workers to detect that their clocks have advanced.
LEAD_SECONDS = 2.0
#: Seconds after which a step fails.
STEP_SECONDS = 300.0

Results = dict[str, str]


def wait_for(condition: Callable[[], bool], what: str, interval: float) -> None:
    deadline = time.monotonic() + STEP_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise Failed(f"Timed out after {STEP_SECONDS:g} s while waiting for {what}.")
        time.sleep(interval)


def cpu_of(worker: JsonProcess) -> float:
    worker.check()
    return worker.processor() or 0.0


def await_quiet(workers: list[JsonProcess]) -> float:
    """Wait until the workers are quiet, and return the monotonic time since which they have been."""
    since = time.monotonic()
    used = list(map(cpu_of, workers))

    def is_quiet() -> bool:
        nonlocal since, used
        current = list(map(cpu_of, workers))
        if max(after - before for before, after in zip(used, current, strict=True)) > QUIET_SHARE * QUIET_SECONDS:
            since = time.monotonic()
            used = current
        return time.monotonic() >= since + QUIET_SECONDS

    wait_for(is_quiet, "the workers to become quiet", 0.02)
    return since


def by_role(label: str, values: list[float], template: str) -> Results:
    """Return a row for the worker that runs the member, and a row with the mean of the others."""
    return {
        f"{label}, member's worker": template.format(values[0]),
        f"{label}, other worker": template.format(mean(values[1:])),
    }


def memory(label: str, workers: list[JsonProcess]) -> Results:
    return by_role(label, [(worker.memory() or 0) / 2**20 for worker in workers], "{:.1f} MiB")


def cpu_since(workers: list[JsonProcess], before: list[float]) -> list[float]:
    return [cpu_of(worker) - used for worker, used in zip(workers, before, strict=True)]


def idle(workers: list[JsonProcess], seconds: float) -> Results:
    before = list(map(cpu_of, workers))
    time.sleep(seconds)
    return by_role("idle CPU", [used / seconds for used in cpu_since(workers, before)], "{:.2%}")


def drain(workers: list[JsonProcess], count: int, due: float) -> Results:
    """Advance the workers' clocks to just before `due`, and wait until each of the `count` jobs has run."""
    runs: list[tuple[str, float]] = []

    def collect() -> bool:
        for worker in workers:
            runs.extend(worker.ask("take_runs"))
        return len(dict(runs)) == count

    before = list(map(cpu_of, workers))
    seconds = due - LEAD_SECONDS - time.time()
    for worker in workers:
        worker.ask("advance_clock", seconds=seconds)
    wait_for(collect, f"{count:,} runs", 0.25)
    await_quiet(workers)
    collect()
    if repeated := [item for item, times in Counter(item for item, _ in runs).items() if times > 1]:
        raise Failed(f"{len(repeated):,} jobs ran more than once, including {repeated[:10]}.")
    results = {"drain, until the last start": f"{max(started for _, started in runs) - due:.1f} s"}
    results |= by_role("drain CPU", cpu_since(workers, before), "{:.1f} s")
    return results | memory("memory after the drain", workers)


def measure(is_set: bool, count: int, idle_seconds: float) -> Results:
    due = time.time() // 60 * 60 + 3600
    when = time.strftime("%M %H * * *", time.gmtime(due))
    results: Results = {}
    workers: list[JsonProcess] = []
    with temporary_directory() as directory, ExitStack() as stack:

        def add_worker() -> None:
            command = [sys.executable, "-m", "benchmarks.schedule_sets_worker", str(directory / "data")]
            workers.append(JsonProcess(command, directory / f"worker-{len(workers)}.log"))
            stack.callback(workers[-1].stop)
            workers[-1].ask("start", is_set=is_set, count=count, when=when)

        for _ in range(WORKERS - 1):
            add_worker()
        if is_set:
            started = time.monotonic()
            workers[1].ask("fill", STEP_SECONDS, count=count, when=when)
            results["`set` of all items"] = f"{time.monotonic() - started:.1f} s"
        wait_for(lambda: workers[0].ask("count_timetables") == count, "the keys of the timetables", 0.5)
        await_quiet(workers)

        started = time.monotonic()
        add_worker()
        results["start, until quiet"] = f"{await_quiet(workers[-1:]) - started:.2f} s"
        results["start CPU"] = f"{cpu_of(workers[-1]):.2f} s"
        await_quiet(workers)
        results |= idle(workers, idle_seconds) | memory("memory", workers)
        return results | drain(workers, count, due) if count else results


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "python -m benchmarks.schedule_sets",
        description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    parser.add_argument("--items", nargs="+", type=int, default=[500, 5000], help="numbers of items and of schedules")
    parser.add_argument("--idle", type=float, default=8.0, help="seconds per measurement of idle CPU")
    arguments = parser.parse_args()
    if min(*arguments.items, arguments.idle) <= 0:
        parser.error("--items and --idle must be positive")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    cases = {"no jobs": (False, 0)}
    for count in arguments.items:
        cases |= {f"{count:,} items": (True, count), f"{count:,} schedules": (False, count)}
    columns = []
    for label, (is_set, count) in cases.items():
        print(f"Measuring {label}.", file=sys.stderr, flush=True)
        columns.append(measure(is_set, count, arguments.idle))
    print(f"| {WORKERS} workers | {' | '.join(cases)} |\n|---|{'--:|' * len(cases)}")
    for row in max(columns, key=len):
        print(f"| {row} | {' | '.join(column.get(row, '-') for column in columns)} |")


if __name__ == "__main__":
    main()
