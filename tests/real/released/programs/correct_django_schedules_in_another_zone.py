"""Declares schedules in a project outside UTC. Each has a zone, or has the same due times in both zones."""

import django
from django.conf import settings

settings.configure(
    BASE_DIR=".", COORD={"data_dir": "shared"}, INSTALLED_APPS=["coord.contrib.django"], TIME_ZONE="Asia/Tokyo"
)
django.setup()

from coord.contrib.django import here  # noqa: E402

print(here.schedule("interval", 86400)(lambda: None).next_due().hour)
print(here.schedule("hourly", "30 * * * *")(lambda: None).next_due().minute)
print(here.schedule("all week", "15 * * * 0-6")(lambda: None).next_due().minute)
print(here.schedule("daily", "0 9 * * *", tz="UTC")(lambda: None).next_due().strftime("%H %Z"))
print("exiting")
