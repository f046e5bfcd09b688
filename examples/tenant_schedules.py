"""Each tenant's schedule is a row in a database table, which may change while the workers run.

One schedule polls the table. `once` makes each tenant a job of its own, with its own retries, history and pause.
"""

import logging
import sqlite3
import tempfile
from contextlib import closing
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

from cronsim import CronSim

import coord

with tempfile.TemporaryDirectory() as directory, coord.open(data_dir=f"{directory}/coord") as here:
    with closing(sqlite3.connect(f"{directory}/app.db")) as db, db:
        db.execute("CREATE TABLE tenants (name, cron, zone)")
        db.execute("INSERT INTO tenants VALUES ('acme', '0 2 1 * *', 'Europe/Berlin'), ('globex', '0 9 1 * *', 'UTC')")

    def send_report(tenant: str) -> None:
        here.config[f"sent/{tenant}"] = True
        print(f"report for {tenant}")

    @here.schedule("reports", 1)  # once a minute is enough in production
    def poll_tenants(due: datetime) -> None:
        with closing(sqlite3.connect(f"{directory}/app.db")) as db:
            tenants = db.execute("SELECT name, cron, zone FROM tenants").fetchall()
        for tenant, cron, zone in tenants:
            try:
                # A new or changed row runs immediately, for its latest due time.
                latest = next(CronSim(cron, (due + timedelta(seconds=1)).astimezone(ZoneInfo(zone)), reverse=True))
                here.once(f"reports/{tenant}", key=latest.isoformat())(send_report)(tenant)
            except Exception:  # one tenant must not block the others
                logging.exception("The report for %s failed.", tenant)

    while len(here.config.keys("sent/")) < 2:
        here.wait(0.1)
