"""Commits inside a lock, and takes the lock again from a commit hook. Each block releases the lock at its end."""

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


@here.locked("account")
def notify():
    print("notified")


with here:
    with here.lock("account"), transaction.atomic():
        print("deposited")
    print(here.lock("account").locked())
    with transaction.atomic():
        transaction.on_commit(notify)
    print(here.lock("account").locked())
    print("exiting")
