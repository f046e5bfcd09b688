"""Imports 2,000 rows in one transaction, with a lock for each row."""

import django
from django.conf import settings
from django.db import transaction

settings.configure(
    BASE_DIR=".",
    COORD={"data_dir": "shared"},
    INSTALLED_APPS=["coord.contrib.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}},
)
django.setup()

from coord.contrib.django import here  # noqa: E402

with here:
    with transaction.atomic():
        for row in range(2000):
            with here.lock(f"row/{row}", metric_label="row/*"):
                pass
        print(here.lock("row/0").locked())
    print(here.lock("row/0").locked())
    print("exiting")
