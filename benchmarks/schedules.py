"""`python -m benchmarks.schedules`: punctuality, recovery and idle cost of `schedule`, with real processes.

The workers are those of `tests/real/jobs/schedules`, so this needs the `test` extra and etcd. All options of coord have
their defaults. Linux only. The exit code is 1 if a due time ran twice, runs overlapped, or a part failed.
"""

import argparse
import math
import os
import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path

from apscheduler.schedulers.background import BackgroundScheduler

import coord
from benchmarks.processes import ROOT, Failed, temporary_directory, usage_of
from coord._records.timetable import Timetable

sys.path.append(str(ROOT / "tests"))

from real.jobs.schedules.driver import ScheduleDriver, command_harness
from support.harness import Harness
from support.waiting import until

SETUPS = "processes", "uvicorn", "gunicorn", "gunicorn-preload", "etcd"
PARTS = "steady", "outage", "kill", "idle", "burst"
#: Seconds for the last workers to attach, or for the first checks of new schedules to end.
SETTLE_SECONDS = 3.0
#: Seconds after a kill or a restart in which a run that must not happen would have started.
KILL_SECONDS, RESTART_SECONDS = 30.0, 5.0


def percentiles(delays: Iterable[float]) -> str:
    """Return the table cells for p50, p99 and the maximum, by nearest rank."""
    ordered = sorted(delays)
    if not ordered:
        raise Failed("The job never ran.")
    return " | ".join(f"{ordered[math.ceil(share * len(ordered)) - 1]:.4f} s" for share in (0.5, 0.99, 1.0))


def table(heading: str, rows: Iterable[str]) -> None:
    """Print a Markdown table. The heading and the rows have ` | ` between their cells."""
    print(f"\n| {heading} |\n|---|{'--:|' * heading.count('|')}", flush=True)
    for row in rows:
        print(f"| {row} |", flush=True)


def check(driver: ScheduleDriver) -> None:
    if driver.duplicates() or driver.overlaps():
        raise Failed(f"{driver.kind}: duplicates {driver.duplicates()}, overlaps {driver.overlaps()}\n{driver.log()}")


def spread(workers: int) -> list[int]:
    """Return the number of workers on each of three machines."""
    return [len(range(machine, workers, 3)) for machine in range(3)]


@contextmanager
def apscheduler(offset: float) -> Iterator[list[tuple[int, float]]]:
    """Run an APScheduler job in this process, `offset` seconds after each second. Yields each second and its delay."""
    runs: list[tuple[int, float]] = []

    def job() -> None:
        second, delay = divmod(time.time() - offset, 1)
        runs.append((int(second), delay))

    scheduler = BackgroundScheduler(timezone="UTC")
    first = datetime.fromtimestamp(math.floor(time.time()) + offset, UTC)
    scheduler.add_job(job, "interval", seconds=1, start_date=first)
    scheduler.start()
    try:
        yield runs
    finally:
        scheduler.shutdown()


def steady(setups: Sequence[str], workers: int, seconds: int) -> None:
    """Run all setups and APScheduler concurrently with a period of 1 s. Their due times alternate."""
    with ExitStack() as stack:
        drivers, offset = [], 1 / (len(setups) + 1)
        baseline = stack.enter_context(apscheduler(offset))
        for number, kind in enumerate(setups):
            machines = [4] if kind == "uvicorn" else spread(workers)
            harness = stack.enter_context(command_harness())
            drivers.append(ScheduleDriver(harness, kind, machines, clock_offset=number * offset))
            drivers[-1].start()
        first = math.ceil(time.time() + SETTLE_SECONDS)
        time.sleep(first + seconds + 1 - time.time())
        rows = []
        for driver in drivers:
            runs = [run for run in driver.events("start") if first <= run.due < first + seconds]
            distinct = len({run.due for run in runs})
            counts = sum(driver.machines), len(runs), len(runs) - distinct, seconds - distinct, len(driver.overlaps())
            rows.append(" | ".join([driver.kind, *map(str, counts), percentiles(run.time - run.due for run in runs)]))
        delays = [delay for second, delay in baseline if first <= second < first + seconds]
        rows.append(f"APScheduler | 1 | {len(delays)} | - | {seconds - len(delays)} | - | {percentiles(delays)}")
        table(
            f"period 1 s, {seconds} s | workers | runs | duplicates | missing | overlaps | delay p50 | p99 | max", rows
        )
        for driver in drivers:
            check(driver)


def restart(label: str, driver: ScheduleDriver) -> str:
    """Start the workers, and return a row with the number of runs that catch up after the outage."""
    launched, earlier = time.time(), len(driver.events("start"))
    driver.start()
    time.sleep(RESTART_SECONDS)
    check(driver)
    if not (runs := driver.events("start")[earlier:]):
        return f"{label} | 0 | -"
    return f"{label} | {sum(run.due <= runs[0].time for run in runs)} | {runs[0].time - launched:.2f} s"


@contextmanager
def outage(periods: int) -> Iterator[None]:
    """Keep all workers of a job down during the block, and for at least `periods` periods of 1 s."""
    with command_harness() as harness:
        driver = ScheduleDriver(harness, "processes", [1, 1, 1])
        driver.start()
        until(lambda: driver.events("end"), "a run before the outage")
        driver.stop()
        stopped = time.time()
        yield
        time.sleep(max(0.0, stopped + periods - time.time()))
        rows = [restart(f"period 1 s, down for {time.time() - stopped:.0f} s", driver)]
    # With a period of 1 s, a regular run follows so soon that it would hide a missing or forbidden late run.
    for grace in (None, 60):
        with command_harness() as harness:
            driver = ScheduleDriver(harness, "processes", [1, 1, 1], schedule={"grace": grace}, overdue=True)
            rows.append(restart(f"long period, 150 missed, `grace={grace}`", driver))
    table("outage | catch-up runs | from launching the workers to the run", rows)


def kill(harness: Harness, machines: list[int], attempts: int | None) -> str:
    driver = ScheduleDriver(harness, "processes", machines, schedule={"attempts": attempts}, overdue=True)
    driver.start_and_kill_first_run()
    killed = time.time()
    time.sleep(KILL_SECONDS)
    completed = ", ".join(f"{end.time - killed:.2f} s" for end in driver.events("end")) or "never"
    if attempts == 1:
        check(driver)
    where = "same machine" if len(machines) == 1 else "other machines"
    return f"{where}, `attempts={attempts}` | {len(driver.events('start')) - 1} | {completed}"


def kills() -> None:
    """Run the four kill scenarios concurrently, because they spend most of their time waiting."""
    with ExitStack() as stack, ThreadPoolExecutor(4) as pool:
        rows = [
            pool.submit(kill, stack.enter_context(command_harness()), machines, attempts)
            for attempts in (None, 1)
            for machines in ([2], [1, 1, 1])
        ]
        table("SIGKILL during a run | further runs | completed after", [row.result() for row in rows])


def declare(here: coord.Coordinator, count: int, when: str | float, job: Callable[..., None]) -> None:
    for number in range(count):
        here.schedule(f"job-{number}", when, tz="UTC")(job)
    until(lambda: len(here.config.keys("coord/schedule/")) == count, "the keys of the timetables")


def footprint(label: str, here: coord.Coordinator, seconds: float) -> str:
    time.sleep(SETTLE_SECONDS)
    index, (cpu, wakes) = here.status().commit_index, usage_of(os.getpid())
    time.sleep(seconds)
    cpu_after, wakes_after = usage_of(os.getpid())
    names = [thread.name for thread in threading.enumerate()]
    threads = f"{len(names)} | {sum('schedule' in name for name in names)}"
    usage = f"{(cpu_after - cpu) / seconds:.3%} | {(wakes_after - wakes) / seconds:.1f}"
    return f"{label} | {threads} | {usage} | {here.status().commit_index - index}"


def idle(directory: Path, count: int, seconds: float) -> None:
    with coord.open(data_dir=directory / "idle", mode="thread") as here:
        rows = [footprint("no schedules", here, seconds)]
        declare(here, count, f"0 {(time.gmtime().tm_hour + 12) % 24} * * *", lambda: None)
        rows.append(footprint(f"{count:,} schedules", here, seconds))
    table(f"idle for {seconds:g} s | threads | for schedules | CPU share | wake-ups a second | log entries", rows)


def burst(directory: Path, count: int) -> None:
    delays: list[float] = []
    with coord.open(data_dir=directory / "burst", mode="thread") as here:
        # Intervals count from 1970, so this one has a single due time soon, after all schedules are declared.
        timetable = Timetable((time.time() + SETTLE_SECONDS + count / 80) / 10, "UTC")
        due = timetable.after(time.time())
        declare(here, count, timetable.when, lambda due: delays.append(time.time() - due.timestamp()))
        if time.time() > due:
            raise Failed("The due time passed before all schedules were declared. Use a less busy machine.")
        index, threads = here.status().commit_index, 0
        while len(delays) < count and time.time() < due + 60:
            threads = max(threads, threading.active_count())
            time.sleep(0.02)
        time.sleep(1.0)
        entries = here.status().commit_index - index
    row = f"{count:,} schedules | {len(delays):,} | {percentiles(delays)} | {threads} | {entries / count:.1f}"
    table("due at once | runs | delay p50 | p99 | max | most threads | log entries for each run", [row])


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "python -m benchmarks.schedules", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS, help="what to measure")
    parser.add_argument("--setups", nargs="+", choices=SETUPS, default=SETUPS, help="worker setups in 'steady'")
    parser.add_argument("--workers", type=int, default=16, help="workers per setup in 'steady'; uvicorn always has 4")
    parser.add_argument("--seconds", type=int, default=120, help="duration of 'steady', with one due time per second")
    parser.add_argument("--down", type=int, default=150, help="minimum seconds without workers in 'outage'")
    parser.add_argument("--schedules", type=int, default=1000, help="number of schedules in 'idle' and 'burst'")
    parser.add_argument("--idle", type=float, default=10.0, help="seconds per measurement in 'idle'")
    arguments = parser.parse_args()
    if arguments.workers < 3 or min(arguments.seconds, arguments.down, arguments.schedules, arguments.idle) <= 0:
        parser.error("--workers must be at least 3, and the other numbers must be positive")
    if "steady" in arguments.parts and "etcd" in arguments.setups and not shutil.which("etcd"):
        parser.error("etcd is not installed. Install etcd-server, or leave it out of --setups")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    # The other parts run during the outage, which only waits.
    with temporary_directory() as directory, ExitStack() as stack:
        if "outage" in arguments.parts:
            stack.enter_context(outage(arguments.down))
        if "steady" in arguments.parts:
            steady(arguments.setups, arguments.workers, arguments.seconds)
        if "kill" in arguments.parts:
            kills()
        if "idle" in arguments.parts:
            idle(directory, arguments.schedules, arguments.idle)
        if "burst" in arguments.parts:
            burst(directory, arguments.schedules)


if __name__ == "__main__":
    main()
