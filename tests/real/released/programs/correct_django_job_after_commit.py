"""Calls a job with a transaction of its own from a commit hook, and calls it inside a transaction once it is done."""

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


@here.once("credit", lock_per_key=True)
@transaction.atomic
def credit(key):
    print("credited", key)


with here:
    with transaction.atomic():
        transaction.on_commit(lambda: credit(key="order-17"))
    with transaction.atomic():
        print(credit.run(key="order-17").outcome)
    print("exiting")
