"""The locks that one Django transaction keeps leave room for the rest of the group."""

import pytest

from support.fork_server import WITH_DJANGO
from support.server import run

pytest.importorskip("django")

PROGRAM = """
from concurrent.futures import ThreadPoolExecutor

import django, pytest
from django.conf import settings
from django.db import transaction

import coord

settings.configure(
    BASE_DIR=".",
    COORD={"data_dir": "data", "options": coord.Options(max_lock_requests=20, default_timeout=60, session_ttl=60)},
    INSTALLED_APPS=["coord.contrib.django"],
    DATABASES={name: {"ENGINE": "django.db.backends.sqlite3", "NAME": name} for name in ("default", "other")},
)
django.setup()
from coord.contrib.django import here

def block(name, **options):
    with here.lock(name, **options):
        pass

def several(name):
    with here.locks(name):
        pass

def inner(name):
    with here.lock(name, reentrant=True, until_commit=False):
        block(name, reentrant=True)

forms = [
    block,
    several,
    inner,
    lambda name: block(name, cached=True),
    lambda name: block(name, ttl=600),
    lambda name: here.lock(name).acquire(blocking=False).release(),
    here.locked(lambda name: name, on_busy="skip")(lambda name: None),
]
with here, ThreadPoolExecutor(1) as pool:
    for use in forms:
        with transaction.atomic():
            for number in range(10):
                with transaction.atomic(using="other"), transaction.atomic():
                    use(f"row/{number}")
            with pytest.raises(coord.QuotaExceeded, match="keeps 10 until.*until_commit=False"):
                use("row/10")
            assert [here.lock(f"row/{number}").locked() for number in range(11)] == [True] * 10 + [False]

            # These locks add nothing to the transaction.
            use("row/0")
            block("row/1", shared=True)
            for options in {"until_commit": False}, {"shared": True}, {"permits": 2}:
                block("unkept", **options)
            pool.submit(block, "without a transaction").result()
            pool.submit(transaction.atomic(block), "in another transaction").result()
        assert not any(here.lock(f"row/{number}").locked() for number in range(11))
        with transaction.atomic():
            block("row/10")
"""


def test_a_transaction_keeps_at_most_half_of_the_groups_limit(directory):
    run("-c", PROGRAM, directory=directory, forked=WITH_DJANGO)
