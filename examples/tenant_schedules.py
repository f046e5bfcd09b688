"""Each tenant has its own schedule, which any process may change while the workers run.

The function is declared in code, and the schedules are stored in the group. Each tenant has its own retries, history
and pause.
"""

from datetime import UTC, datetime, timedelta

import coord

with coord.from_env(data_dir="shared") as here:

    @here.schedule_set("reports")
    def report(tenant: str, due: datetime) -> None:
        print(f"report for {tenant}, due {due}")

    # For example in the request that saves a tenant's settings. An edit does not repeat the last report.
    report.set("acme", "0 2 1 * *", tz="Europe/Berlin")
    report.set("acme", "0 9 1 * *", tz="Europe/Berlin")
    print("the next report for acme is due", report.items()["acme"].next_due)

    # A datetime runs once, and the item is deleted when the run has succeeded.
    report.set("globex", datetime.now(UTC) + timedelta(seconds=1))
    while "globex" in report.items():
        here.wait(0.1)
    report.remove("acme")
