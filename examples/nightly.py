"""A scheduled report: each due time runs in one worker, the schedule outlives a worker, and old runs can be backfilled.

The example starts three worker processes. The report is due every second, so that you do not have to wait.
"""

import os
import subprocess
import sys
import time
from datetime import UTC, datetime

import coord

TIMEOUT = 60.0

here = coord.from_env(data_dir="shared")


def declare_report() -> coord.Job:
    @here.schedule("reports/nightly", 1)  # every night: "0 2 * * *", tz="Europe/Berlin"
    def make_report(due: datetime, hold: coord.Hold) -> None:
        # If this worker was paused and another one has taken over, the group rejects the transaction.
        with here.config.transaction() as change:
            change.require(hold)
            change.put("reports/last", {"due": due.isoformat(), "pid": os.getpid()})
        print(f"worker {os.getpid()} made the report for {due}", flush=True)

    return make_report


def serve() -> None:
    """Run the schedule until the parent closes this process's stdin."""
    declare_report()
    with here:
        sys.stdin.read()


def wait_for_report() -> int:
    """Return the process ID of the worker that makes the next report."""
    with here.config.watch("reports/last", initial=False, timeout=TIMEOUT) as events:
        return int(next(events).value["pid"])


def main() -> None:
    # This process does not enter `with here`, so it runs the job only when it calls the job itself.
    workers = [subprocess.Popen([sys.executable, __file__, "worker"], stdin=subprocess.PIPE) for _ in range(3)]
    running = {worker.pid: worker for worker in workers}
    try:
        first = wait_for_report()
        running.pop(first).communicate(timeout=TIMEOUT)
        print(f"worker {first} has stopped", flush=True)
        wait_for_report()

        make_report = declare_report()
        due = datetime(2026, 1, 1, tzinfo=UTC)
        while make_report.run(due=due).outcome == "busy":  # a scheduled run holds the job's lock
            time.sleep(0.1)
        print("the same backfill again:", make_report.run(due=due).outcome, flush=True)
    finally:
        for worker in running.values():
            worker.communicate(timeout=TIMEOUT)
        here.stop()


if __name__ == "__main__":
    if sys.argv[1:] == ["worker"]:
        serve()
    else:
        main()
