"""A scheduled report: each due time runs in one worker, the schedule outlives a worker, and old runs can be backfilled.

So that the example runs as it is, three workers share one process and the report is due every second. In an
application, each worker is a process that calls `coord.from_env(data_dir=...)`, and the job is the same.
"""

from __future__ import annotations

from datetime import datetime, timezone

import coord
from coord.testing import Group


def declare_report(worker: coord.Node) -> coord.Job:
    @worker.schedule("reports/nightly", 1)  # every night: "0 2 * * *", tz="Europe/Berlin"
    def make_report(due: datetime, hold: coord.Hold) -> None:
        # If this worker was paused and another one has taken over, the group rejects the transaction.
        with worker.config.transaction() as change:
            change.require(hold)
            change.put("reports/last", {"due": due.isoformat(), "by": worker.name})
        print(f"{worker.name} made the report for {due}")

    return make_report


def main() -> None:
    with Group(["worker-1", "worker-2", "worker-3"]) as group:
        jobs = {name: declare_report(group[name]) for name in group.names}
        first = group.wait_until(lambda: group["worker-1"].config.get("reports/last"))["by"]

        group[first].stop()
        print(f"{first} has stopped")
        other = next(name for name in group.names if name != first)
        last = group[other].config.get("reports/last", linearizable=True)
        group.wait_until(lambda: group[other].config["reports/last"] != last)

        due = datetime(2026, 1, 1, tzinfo=timezone.utc)
        group.wait_until(lambda: jobs[other].run(due=due).outcome == "ran")  # "busy" during a scheduled run
        print("the same backfill again:", jobs[other].run(due=due).outcome)


if __name__ == "__main__":
    main()
