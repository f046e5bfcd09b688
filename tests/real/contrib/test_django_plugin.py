"""`coord.contrib.django` in a project on SQLite. serving/test_servers.py runs it under real servers, on PostgreSQL."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from support.pages import blocks, read
from support.server import environment
from support.waiting import LONG_WAIT

pytestmark = pytest.mark.newest

pytest.importorskip("django")

SETTINGS = """
from pathlib import Path

BASE_DIR = Path(__file__).parent
SECRET_KEY = "test"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "shop"
INSTALLED_APPS = ["django.contrib.sessions", "coord.contrib.django", "shop"]
DATABASES = {name: {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / name} for name in ("default", "other")}
"""
PRELUDE = """
import asyncio, threading
import django
from django.core.management import call_command
from django.db import connections
from support.waiting import until

django.setup()
"""


class Project:
    def __init__(self, directory):
        self.directory = directory
        (directory / "shop").mkdir()
        (directory / "shop/__init__.py").write_text("urlpatterns = []")
        self.configure()

    def configure(self, settings=""):
        (self.directory / "settings.py").write_text(SETTINGS + settings)

    def python(self, *arguments, code=0, **variables):
        """Run Python in the project, check its exit code, and return its output."""
        # Python would miss an edit of the project that keeps a file's size and happens within the same second.
        for compiled in self.directory.rglob("*.pyc"):
            compiled.unlink()
        variables = environment(**{"DJANGO_SETTINGS_MODULE": "settings", **variables})
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=self.directory,
            env=variables,
            capture_output=True,
            text=True,
            timeout=LONG_WAIT,
            check=False,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def script(self, source, **keywords):
        return self.python("-c", PRELUDE + source, **keywords)

    def manage(self, *arguments, **keywords):
        return self.python("-m", "django", *arguments, **keywords)


@pytest.fixture
def project(directory):
    return Project(directory)


def test_setup_declares_the_jobs_and_starts_nothing(project):
    jobs = "from coord.contrib.django import here\nhere.schedule('a', 1)(lambda: None)\nprint('declared')"
    (project.directory / "shop/jobs.py").write_text(jobs)
    assert project.script("print(threading.active_count())").split() == ["declared", "1"]
    assert not (project.directory / "coord-data").exists()


RECOGNIZED = """
from coord._process import frameworks
print("found", frameworks.is_test_run(), getattr(frameworks.role(), "kind", None))
"""


@pytest.mark.parametrize(
    ("argument", "program", "during_setup", "afterwards"),
    [
        ("check", "management.execute_from_command_line()", "False command", "False command"),
        ("check", "django.setup()", "False command", "False None"),
        ("check", "django.conf.settings.DEBUG; import shop.jobs", "False None", "False None"),
        ("test", "management.execute_from_command_line()", "True command", "True command"),
        ("ci", "django.setup(); runner.DiscoverRunner().setup_test_environment()", "False None", "True None"),
    ],
)
def test_commands_and_tests_are_recognized_under_any_name(project, argument, program, during_setup, afterwards):
    imports = "import django\nfrom django.core import management\nfrom django.test import runner\n"
    (project.directory / "shop/jobs.py").write_text(RECOGNIZED)
    (project.directory / "shop-manage").write_text(imports + program + RECOGNIZED)
    found = [line for line in project.python("shop-manage", argument).splitlines() if line.startswith("found")]
    assert found == [f"found {during_setup}", f"found {afterwards}"]


def test_an_error_in_a_jobs_module_is_raised(project):
    (project.directory / "shop/jobs.py").write_text("import missing_module")
    assert "No module named 'missing_module'" in project.script("", code=1)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("del BASE_DIR", "Pass data_dir= or set COORD_DATA_DIR"),
        ("COORD = 'data'", "settings.COORD is a str"),
        ("COORD = {'DATA_DIR': 'data'}", "settings.COORD has the unknown key 'DATA_DIR'. Use data_dir,"),
        ("COORD = {'serve': 'no'}", "serve='no': expected True, False or None"),
        ("INSTALLED_APPS.remove('coord.contrib.django')", "Add 'coord.contrib.django' to INSTALLED_APPS"),
    ],
)
def test_wrong_settings_are_named(project, settings, message):
    project.configure(settings)
    printed = project.script("from coord.contrib.django import *\nget_wsgi_application()", code=1)
    assert message in printed.splitlines()[-1]
    assert "settings.COORD" in printed.splitlines()[-1] or "INSTALLED_APPS" in settings


def test_a_wrong_variable_is_not_blamed_on_the_settings(project):
    project.configure("import os; os.environ['COORD_VOTERS'] = 'three'")
    printed = project.script("from coord.contrib.django import here", code=1)
    assert printed.splitlines()[-1].endswith("COORD_VOTERS must be an integer, got 'three'")


def test_a_server_without_lifespan_events_serves_and_is_reported(project):
    source = """
from coord.contrib.django import get_asgi_application, here

elected = []
here.on_leader(elected.append)

async def request(application):
    inbox = asyncio.Queue()
    inbox.put_nowait({"type": "http.request"})
    scope = {"type": "http", "asgi": {"version": "3.0"}, "method": "GET", "path": "/", "headers": []}
    await application(scope, inbox.get, asyncio.Queue().put)

application = get_asgi_application()
for _ in range(2):
    asyncio.run(request(application))
until(lambda: elected)
"""
    assert project.script(source).count("has received no lifespan events") == 1


def test_a_script_serves_from_its_first_real_request(project):
    source = """
import django.test
from coord.contrib.django import get_wsgi_application, here

import coord.contrib.django
coord.contrib.django.REQUEST_SECONDS = 999
elected = threading.Event()
here.on_leader(lambda leadership: elected.set())
application = get_wsgi_application()
django.test.Client().get("/")
with here.lock("migrate"):
    assert not elected.wait(1.5)
application(django.test.RequestFactory().get("/", SERVER_SOFTWARE="Apache").environ, print)
until(elected.is_set)
"""
    project.script(source)


WORK = """
from asgiref.sync import sync_to_async
from coord.contrib.django import async_here, here

used = {}

def connect(kind):
    for alias in connections:
        connections[alias].ensure_connection()
    used.setdefault(kind, connections.all())

def fail(kind):
    connect(kind)
    raise RuntimeError("the work failed")

def check(count):
    until(lambda: len(used) == count, "all work has run")
    until(lambda: all(each.connection is None for both in list(used.values()) for each in both), "all are closed")
"""


def test_connections_are_closed_after_each_kind_of_work(project):
    source = """
here.schedule("job", 1)(lambda: connect("job"))
here.schedule("failing", 1)(lambda: fail("failing"))
here.schedule("loop", 1)(lambda: asyncio.run(sync_to_async(connect)("loop")))
here.on_leader(lambda leadership: connect("hook"))
here.shards("items", count=1).on_assigned(lambda shard: connect("shard"))
with here:
    check(5)
"""
    project.script(WORK + source)


def test_async_work_has_its_own_connections_and_they_are_closed(project):
    source = """
@async_here.schedule("job", 1)
async def job():
    await sync_to_async(connect)("job")

@async_here.on_leader
async def hook(leadership):
    await sync_to_async(fail)("hook")

@async_here.shards("items", count=1).on_assigned
async def shard(shard):
    await sync_to_async(connect)("shard")

async def main():
    async with async_here:
        await asyncio.to_thread(check, 3)

asyncio.run(main())
assert len({id(default) for default, _ in used.values()}) == 3
"""
    project.script(WORK + source)


def test_a_failed_cleanup_does_not_fail_the_run(project):
    source = """
def fail_to_close():
    raise OSError("cannot close")

@here.schedule("job", "@yearly", immediately=True)
def job():
    connect("job")
    connections["default"].close = fail_to_close

with here:
    until(job.last_success)
assert used["job"][1].connection is None
"""
    assert project.script(WORK + source).count("OSError: cannot close") == 1


def test_the_connection_api_of_django_3_is_enough(project):
    source = """
django.VERSION = (3, 2, 0, "final", 0)
connections.all = lambda: [connections[alias] for alias in connections]

with django.db.transaction.atomic(), here.lock("a"):
    pass
job = here.schedule("job", "@yearly", immediately=True)(lambda: connect("job"))
with here:
    until(job.last_success)
    check(1)
"""
    assert "released inside an open transaction" in project.script(WORK + source)


def test_an_unsupported_django_is_reported(project):
    project.configure("import django; django.VERSION = (3, 1, 0, 'final', 0)")
    assert "Upgrade to Django 3.2" in project.script("from coord.contrib.django import *\nget_asgi_application()")


def test_an_async_job_under_wsgi_is_reported(project):
    source = """
import logging
from coord.contrib.django import async_here, get_wsgi_application

import coord.contrib.django
coord.contrib.django.REQUEST_SECONDS = 0

@async_here.schedule("job", 1)
async def job():
    pass

messages, handler = [], logging.Handler()
handler.emit = lambda record: messages.append(record.getMessage())
logging.getLogger("coord").addHandler(handler)
get_wsgi_application()
until(lambda: any("Async schedules cannot run in this process" in message for message in messages))
"""
    project.script(source)


def test_the_command_uses_the_projects_deployment(project):
    project.configure("COORD = {'data_dir': BASE_DIR / 'elsewhere', 'group': 'shop'}")
    source = """
import io, os, subprocess, sys
from django.core.management import CommandError
from coord.contrib.django import here

def manage(*arguments):
    return subprocess.run([sys.executable, "-m", "django", "coord", *arguments], capture_output=True, text=True)

here.config["flag"] = "on"
del os.environ["DJANGO_SETTINGS_MODULE"]
found, missing = manage("get", "--settings", "settings", "flag"), manage("--settings=settings", "get", "missing")
assert (found.returncode, found.stdout) == (0, "on\\n"), found

before, output = dict(os.environ), io.StringIO()
call_command("coord", "get", "flag", "-o", "json", stdout=output)
try:
    call_command("coord", "get", "missing", stderr=io.StringIO())
except CommandError as error:
    assert error.returncode == missing.returncode != 0
    print(output.getvalue())
assert os.environ == before
"""
    assert "on" in json.dumps(json.loads(project.script(source)))


def test_the_command_has_coords_help_and_usage_errors(project):
    expected = project.python("-m", "coord", "--help")
    assert project.manage("coord", "--help") == project.manage("help", "coord") == expected
    assert "usage: coord job" in project.manage("coord", "job", "--help")
    assert "invalid choice" in project.manage("coord", "job", "nonsense", code=2)


# ---------------------------------------------------------------------------------------------------------------------
# Locks and transactions.

LOCKING = """
import logging, shop
from asgiref.sync import async_to_sync, sync_to_async
from django.db import connection, transaction
from django.http import HttpResponse
from django.test import Client, TestCase
from django.urls import path

connection.ensure_connection()
from coord.contrib.django import async_here, here

warned = []
logging.getLogger("coord.django").addFilter(lambda record: warned.append(record.getMessage()))

def block():
    with here.lock("a"):
        pass

@async_here.locked("a")
async def decorated_async():
    pass

async def block_async():
    async with async_here.lock("a", cached=True):
        pass
    await asyncio.sleep(0)
"""
ATOMIC_REQUESTS = "DATABASES['default']['ATOMIC_REQUESTS'] = True"


@pytest.mark.parametrize(
    "use",
    [
        "here.locked('a')(lambda: None)()",
        "async_to_sync(decorated_async)()",
        pytest.param("block()", marks=pytest.mark.slow),
        pytest.param("here.lock('a', cached=True).acquire().release()", marks=pytest.mark.slow),
        pytest.param("async_to_sync(block_async)()", marks=pytest.mark.slow),
    ],
)
def test_a_release_before_the_commit_warns_once(project, use):
    project.configure(ATOMIC_REQUESTS)
    source = f"""
shop.urlpatterns.append(path("", lambda request: HttpResponse({use})))
for _ in range(3):
    assert Client().get("/").status_code == 200
print(warned)
"""
    output = project.script(LOCKING + source)
    assert output.count("Lock 'a' was released inside an open transaction") == 1
    assert "non_atomic_requests(using='default')" in output


def test_only_the_callers_own_transaction_and_lock_cause_the_warning(project):
    source = """
import unittest

class Case(TestCase):
    def test(self):
        with self.assertNumQueries(0):
            block()
            async_to_sync(decorated_async)()

assert unittest.TextTestRunner().run(unittest.TestSuite([Case("test")])).wasSuccessful()

with transaction.atomic():
    assert here.once("job", key="today")(lambda: 1)() == 1
    transaction.on_commit(here.lock("a").acquire().release)

async def release_during_another_tasks_transaction():
    barrier = threading.Barrier(2)
    await sync_to_async(lambda: connection.ensure_connection())()
    asyncio.ensure_future(sync_to_async(transaction.atomic(lambda: [barrier.wait(), barrier.wait()]))())
    await asyncio.to_thread(barrier.wait)
    await decorated_async()
    await asyncio.to_thread(barrier.wait)
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

asyncio.run(release_during_another_tasks_transaction())
assert not warned, warned

with transaction.atomic(using="other"):
    block()
assert "database 'other'" in warned[0] and "ATOMIC_REQUESTS" not in warned[0]
"""
    project.script(LOCKING + source)


MODELS = """
from django.db import models

class Account(models.Model):
    id = models.AutoField(primary_key=True)
    balance = models.IntegerField(default=0)
"""
SQLALCHEMY_MODELS = """
from sqlalchemy import Table, create_engine, orm

engine = create_engine("sqlite:///default")
Session = orm.sessionmaker(engine)
Base = orm.declarative_base()

class Account(Base):
    __table__ = Table("shop_account", Base.metadata, autoload_with=engine)
"""


def test_the_examples_of_the_locks_guide_commit_while_they_hold_the_lock(project):
    pytest.importorskip("sqlalchemy")
    project.configure(ATOMIC_REQUESTS)
    (project.directory / "shop/models.py").write_text(MODELS)
    (project.directory / "shop/database.py").write_text(SQLALCHEMY_MODELS)
    with_django, with_sqlalchemy = (block for block in blocks(read("locks")) if "from shop." in block)
    source = f"""
import sqlalchemy

held = []
def committed(*ignored):
    held.append(here.lock("account/1").locked())

{with_django}
with connection.schema_editor() as editor:
    editor.create_model(Account)
account = Account.objects.create(pk=1)
django.db.models.signals.post_save.connect(lambda **details: transaction.on_commit(committed), weak=False)
shop.urlpatterns.append(path("<int:pk>", deposit))
Client().post("/1")

{with_sqlalchemy}
sqlalchemy.event.listen(Session, "after_commit", committed)
deposit(1)
account.refresh_from_db()
print(account.balance, held, warned)
"""
    assert "2 [True, True] []" in project.script(LOCKING + source)
