"""Each tenant has its own schedule, which may change while the workers run.

The timetables are in the config map. Every worker watches them, so all workers declare the same schedules. Each tenant
is a job of its own, with its own retries, history and pause.
"""

import tempfile
from datetime import datetime
from functools import partial

import coord

with tempfile.TemporaryDirectory() as directory, coord.open(data_dir=directory) as here:

    def send_report(tenant: str, due: datetime) -> None:
        print(f"report for {tenant}, due {due}")
        here.config[f"sent/{tenant}"] = True

    def follow(event: coord.Event) -> None:
        tenant = event.key.removeprefix("tenants/")
        if event.kind == "delete":
            here.unschedule(f"reports/{tenant}")
            return
        # With `immediately`, a new or changed timetable runs for its latest due time, once for the group.
        cron, zone = event.value
        here.schedule(f"reports/{tenant}", cron, tz=zone, immediately=True, replace=True)(partial(send_report, tenant))

    here.config.watch("tenants/", callback=follow)  # reports the existing tenants first

    # Any process can change the tenants, for example in the request that saves a tenant's settings.
    for tenant, timetable in {"acme": ["0 2 1 * *", "Europe/Berlin"], "globex": ["0 9 1 * *", "UTC"]}.items():
        here.config[f"tenants/{tenant}"] = timetable
        while f"sent/{tenant}" not in here.config:
            here.wait(0.1)
    del here.config["tenants/acme"]
