"""A Django project with ATOMIC_REQUESTS, which runs its tests as `manage.py test` does."""

import json
import sys
import threading

import django
import pytest
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
from django.http import HttpResponse
from django.test import TestCase, TransactionTestCase
from django.urls import path

import coord
import coord.testing

database = json.loads(sys.argv[1])
settings.configure(
    DATABASES={"default": database | {"ATOMIC_REQUESTS": True}},
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="of a test",
)
django.setup()

from django.contrib.auth.models import Group  # noqa: E402

here = coord.open(data_dir="data", lazy=True)
here.transactions.register("groups", connect=lambda: connection)
called = []


def create(name, then=lambda tx: None):
    with here.transaction() as tx:
        tx.enlist(connection, name="groups")
        Group.objects.create(name=name)
        tx.put(name, 1)
        transaction.on_commit(lambda: called.append(name))
        then(tx)


urlpatterns = [
    path("atomic", lambda request: HttpResponse(create("atomic"))),
    path("exempt", transaction.non_atomic_requests(using="default")(lambda request: HttpResponse(create("exempt")))),
]


def stored():
    return list(Group.objects.order_by("name").values_list("name", flat=True)), here.config.keys()


class Checks:
    def run(self, result=None):
        called.clear()
        with coord.testing.in_memory(here):
            return super().run(result)

    def test_commit_and_abort(self):
        create("a")
        with pytest.raises(coord.TransactionAborted):
            create("b", lambda tx: tx.require_exists("absent"))
        with pytest.raises(ZeroDivisionError):
            create("c", lambda tx: 1 / 0)
        create("d")
        assert stored() == (["a", "d"], ["a", "d"])
        assert here.transactions.in_doubt() == []
        assert not [thread for thread in threading.enumerate() if "recovery" in thread.name]

    def test_a_deferred_constraint_aborts(self):
        with pytest.raises(coord.TransactionAborted):
            create("a", lambda tx: Group.permissions.through.objects.create(group_id=999, permission_id=999))
        assert stored() == ([], [])

    def test_atomic_requests(self):
        with (
            self.assertLogs("django.request"),
            pytest.raises(coord.ConfigurationError, match=r"non_atomic_requests\(using='default'\)"),
        ):
            self.client.get("/atomic")
        self.client.get("/exempt")
        assert stored() == (["exempt"], ["exempt"])


class InSavepoint(Checks, TestCase):
    def test_hooks_are_captured(self):
        with self.captureOnCommitCallbacks(execute=True):
            create("a")
            with pytest.raises(coord.TransactionAborted):
                create("b", lambda tx: tx.require_exists("absent"))
            assert called == []
        assert called == ["a"]


class Committing(Checks, TransactionTestCase):
    def test_hooks_run(self):
        create("a")
        assert called == ["a"]


call_command("test", __name__, interactive=False)
