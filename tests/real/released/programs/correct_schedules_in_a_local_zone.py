"""Declares schedules outside UTC. Each has a zone, has the same due times in both zones, or is already stored."""

import os
import time

import coord

here = coord.from_env(data_dir="shared")
reports = here.schedule_set("reports")(lambda item: None)
os.environ["TZ"] = "UTC"
time.tzset()
reports.set("acme", "0 9 * * *")

os.environ["TZ"] = "America/Los_Angeles"
time.tzset()
reports.set("acme", "0 9 * * *")
print(reports.items()["acme"].next_due.strftime("%H %Z"))
print(here.schedule("interval", 86400)(lambda: None).next_due().hour)
print(here.schedule("hourly", "30 * * * *")(lambda: None).next_due().minute)
print(here.schedule("daily", "0 9 * * *", tz="UTC")(lambda: None).next_due().strftime("%H %Z"))
print("exiting")
