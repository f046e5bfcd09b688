"""Keeps a transaction open while a watch's callback uses the database."""

import queue

import django
from django.conf import settings
from django.db import connection, transaction

settings.configure(
    BASE_DIR=".",
    COORD={"data_dir": "shared"},
    INSTALLED_APPS=["coord.contrib.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}},
)
django.setup()

from coord.contrib.django import here  # noqa: E402

counts = queue.Queue()


def count_orders():
    return connection.cursor().execute("SELECT count(*) FROM orders").fetchall()


connection.cursor().execute("CREATE TABLE orders (id)")
with here:
    here.config.watch("version", callback=lambda event: counts.put(count_orders()))
    with transaction.atomic():
        for version in range(2):
            connection.cursor().execute("INSERT INTO orders VALUES (1)")
            here.config["version"] = version
            print("the callback sees", counts.get(timeout=60))
    print("committed", count_orders())
    print("exiting")
