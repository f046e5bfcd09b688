"""Checks of the Django participant. They run in a subprocess, because a process can set Django up only once."""

import json
import sys
from contextlib import suppress

import django
import pytest
from django.conf import settings
from django.db import IntegrityError, connection, models, transaction

import coord

database, mode, key = json.loads(sys.argv[1])
settings.configure(DATABASES={"default": database})
django.setup()


class Row(models.Model):
    key = models.TextField(primary_key=True)

    class Meta:
        app_label, db_table = "app", "rows"


def transact(row, then):
    with here.transaction() as tx:
        tx.enlist(connection, name="one", mode=mode)
        Row.objects.create(key=row)
        transaction.on_commit(lambda: called.append(here.config.get(row)))
        tx.put(row, "written")
        with suppress(IntegrityError):
            then(tx)


def duplicate(tx):
    Row.objects.create(key=key)


called = []
with coord.Node() as here:
    transact(key, transaction.atomic(duplicate))
    for failing in (duplicate, lambda tx: tx.require_exists("absent")):
        with pytest.raises(coord.TransactionAborted):
            transact(f"{key}-aborted", failing)
    with transaction.atomic(), pytest.raises(coord.ConfigurationError, match="outside atomic"):
        transact(f"{key}-aborted", bool)
    assert (called, here.config.keys(), connection.get_autocommit()) == (["written"], [key], True)
    with here.transaction() as tx:
        tx.enlist(connection, name="one", mode=mode)
        tx.require_exists(key)
    here.transactions.register("one", connect=lambda: connection, mode=mode)
    with transaction.atomic():  # `connect` returns the connection of this block
        here.transactions.resolve(tx.id)
        Row.objects.create(key=f"{key}-atomic")
    assert Row.objects.filter(key=f"{key}-atomic").exists()
