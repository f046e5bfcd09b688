"""`coord.contrib.django` in a project on SQLite. serving/test_servers.py runs it under real servers, on PostgreSQL."""

import json
import subprocess
import sys

import pytest

from support.fork_server import WITH_DJANGO, run_forked
from support.pages import blocks, read
from support.postgres_fixtures import postgres, postgres_template  # noqa: F401
from support.server import environment
from support.waiting import LONG_WAIT

pytest.importorskip("django")

SETTINGS = """
from pathlib import Path

BASE_DIR = Path(__file__).parent
SECRET_KEY = "test"
TIME_ZONE = "UTC"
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

    def python(self, *arguments, code=0, forked=True, **variables):
        """Run Python in the project, check its exit code, and return its output."""
        # Python would miss an edit of the project that keeps a file's size and happens within the same second.
        for compiled in self.directory.rglob("*.pyc"):
            compiled.unlink()
        variables = environment(**{"DJANGO_SETTINGS_MODULE": "settings", **variables})
        options = {"cwd": self.directory, "env": variables, "timeout": LONG_WAIT}
        if forked:
            done = run_forked(*arguments, preload=WITH_DJANGO, **options)
        else:
            done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False, **options)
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
    assert project.script("print(threading.active_count())", forked=False).split() == ["declared", "1"]
    assert not (project.directory / "coord-data").exists()


RECOGNIZED = """
from coord._process import frameworks
print("found", frameworks.is_under_test(inherited=False), getattr(frameworks.role(), "kind", None))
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
    printed = project.python("shop-manage", argument, forked=False)
    found = [line for line in printed.splitlines() if line.startswith("found")]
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
    connections["default"].connection = None  # as Django does if the driver fails to close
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
        "here.locked('a', shared=True)(lambda: None)()",
        "async_to_sync(decorated_async)()",
        pytest.param("here.lock('a', permits=2).acquire().release()", marks=pytest.mark.slow),
        pytest.param("async_to_sync(block_async)()", marks=pytest.mark.slow),
    ],
)
def test_a_lock_that_cannot_be_kept_warns_once(project, use):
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

async def unrelated_to_rows():
    async with async_here.lock("b", until_commit=False):
        pass
    await asyncio.sleep(0)

with transaction.atomic():
    here.locked("b", shared=True, until_commit=False)(lambda: None)()
    async_to_sync(unrelated_to_rows)()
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

with transaction.atomic(using="other"), here.lock("a", shared=True):
    pass
assert "database 'other'" in warned[0] and "ATOMIC_REQUESTS" not in warned[0]
"""
    project.script(LOCKING + source)


KEPT = """
import gc, pytest, coord
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

gc.disable()
pool = ThreadPoolExecutor(1)

# Whether another thread gets the lock now.
def is_free(name="a", lock=None):
    def attempt():
        hold = (lock or here.lock(name)).acquire(blocking=False)
        return hold is not None and hold.release() is None
    return pool.submit(attempt).result()
"""


def test_a_lock_is_kept_until_its_transaction_ends_in_any_way(project):
    source = """
def fail():
    raise ValueError

shared_handle = here.lock("a")

def use_handle():
    shared_handle.acquire()
    shared_handle.release()

def release_inside_the_block():
    with shared_handle as hold:
        hold.release()
        with shared_handle:
            pass

def fail_inside():
    with suppress(ValueError):
        here.locked("a")(fail)()

def take_shared_twice():
    block()
    with here.lock("a", shared=True), here.lock("a", shared=True):
        pass

def release_in_a_savepoint():
    hold = here.lock("a").acquire()
    with suppress(ValueError), transaction.atomic():
        hold.release()
        fail()

uses = [block, use_handle, release_inside_the_block, fail_inside, take_shared_twice, release_in_a_savepoint]
uses += [here.locked("a", cached=True)(lambda: None), here.locked("a", ttl=600)(lambda: None)]
uses += [transaction.atomic(block)]
for use in uses:
    for end in (lambda: None), fail, (lambda: transaction.set_rollback(True)), connection.close:
        with suppress(ValueError), transaction.atomic():
            for _ in range(2):
                use()
                assert not is_free() and not is_free(lock=shared_handle), use
            end()
        assert is_free(), (use, end)

with transaction.atomic(using="other"):
    with transaction.atomic():
        block()
    assert not is_free()
assert is_free()

with transaction.atomic():
    here.locked("a", until_commit=False)(lambda: None)()
    assert is_free()
    with here.lock("a"):
        transaction.on_commit(lambda: warned.extend([] if is_free() else ["a hook of the block found the lock held"]))
    with here.lock("a", until_commit=False), pytest.raises(coord.AlreadyHeld):
        block()
    assert not is_free()
    open_at_commit = here.lock("b")
    here.locked("b")(lambda: None)()
    open_at_commit.acquire()
assert not is_free("b")
open_at_commit.release()
assert is_free("b")

with transaction.atomic():
    with here.lock("a", ttl=600, fenced=True) as first:
        token = first.token
    with here.lock("a") as second:
        assert second.token == token
    with suppress(coord.LockLost):
        first.renew(0.1)
    until(first.lost.is_set)
    with here.lock("a", timeout=60) as third:
        assert third.token > token
    assert not is_free()
assert is_free()

@transaction.atomic
def view(request):
    transaction.on_commit(fail)
    block()

shop.urlpatterns.append(path("", view))
logging.getLogger("django.request").disabled = True
response = Client(raise_request_exception=False).get("/")
assert response.exc_info and is_free()
assert not warned, warned

transaction.set_autocommit(False)
with transaction.atomic():
    block()
assert is_free() and len(warned) == 1
"""
    project.script(LOCKING + KEPT + source)


def test_several_locks_are_kept_only_if_their_block_has_run(project):
    source = """
with transaction.atomic():
    for _ in range(2):
        with here.locks("a", "b"):
            pass
        assert not is_free("a") and not is_free("b")
assert is_free("a") and is_free("b")

busy = pool.submit(here.lock("c").acquire).result()
with transaction.atomic():
    block()
    with pytest.raises(coord.LockTimeout), here.locks("a", "b", "c", timeout=0):
        pass
    until(lambda: is_free("b"))
    assert not is_free("a")
assert is_free("a") and not warned, warned
"""
    project.script(LOCKING + KEPT + source)


def test_only_the_end_of_the_transaction_releases_a_lock_and_no_callback_delays_that(project):
    source = """
with pytest.raises(ZeroDivisionError), transaction.atomic():
    transaction.on_commit(lambda: print("free in a callback:", is_free()))
    transaction.on_commit(lambda: 1 / 0)
    with suppress(ValueError), transaction.atomic():
        block()
        raise ValueError
    print("free after a savepoint:", is_free())
    block()
"""
    output = project.script(LOCKING + KEPT + source)
    assert "free after a savepoint: False" in output
    assert "free in a callback: True" in output


def test_a_forked_child_ignores_the_transaction_of_its_parent(project):
    source = """
import multiprocessing

def work():
    block()
    assert is_free() and not warned
    assert here.once("job", key=lambda: "1")(lambda: "ran")() == "ran"

with transaction.atomic():
    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    child.join()
assert child.exitcode == 0
"""
    project.script(LOCKING + KEPT + source)


def test_no_lock_is_kept_inside_a_test_case(project):
    source = """
import unittest
from django.test import TransactionTestCase

job = here.once("job", lock_per_key=True)(lambda: "ran")

class InSavepoint(TestCase):
    def test(self):
        with self.captureOnCommitCallbacks() as callbacks, transaction.atomic():
            block()
            assert is_free()
            with pytest.raises(coord.ConfigurationError):
                job(key="1")
        assert job(key="1") == "ran" and not callbacks and not warned

class Committing(TransactionTestCase):
    def test(self):
        with transaction.atomic():
            block()
            assert not is_free()

assert unittest.TextTestRunner().run(unittest.TestSuite([InSavepoint("test"), Committing("test")])).wasSuccessful()
"""
    project.script(LOCKING + KEPT + source)


def test_a_stop_waits_for_the_transaction_that_keeps_a_lock(project):
    source = """
with transaction.atomic():
    with here.lock("a") as hold:
        pass
    stop = pool.submit(here.stop)
    until(hold.stopping.is_set)
    with pytest.raises(concurrent.futures.TimeoutError):
        stop.result(0.3)
stop.result()
"""
    assert "still running" not in project.script("import concurrent.futures" + LOCKING + KEPT + source)


def test_a_cycle_with_a_row_lock_ends_in_a_timeout(project, postgres):  # noqa: F811
    pytest.importorskip("psycopg")
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "one", "USER": "app", "HOST": "127.0.0.1"}
    project.configure(f"DATABASES['default'] = {database | {'PORT': postgres.port}}")
    source = """
from coord._features.calls.caller import caller_of

def update():
    connection.cursor().execute("UPDATE account SET balance = balance + 1")

def lock_then_row(has_lock):
    with transaction.atomic(), here.lock("a"):
        has_lock.set()
        update()

async def acquire_async():
    await async_here.lock("a").acquire()

def is_row_awaited():
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM pg_locks WHERE NOT granted")
        return cursor.fetchone()[0]

connection.cursor().execute("CREATE TABLE account AS SELECT 0 AS balance")
waits = [block, here.lock("a", shared=True, until_commit=False).acquire]
waits += [async_to_sync(decorated_async), async_to_sync(acquire_async)]
for wait in waits:
    has_lock = threading.Event()
    with pytest.raises(coord.LockTimeout, match="Inside a database transaction"), transaction.atomic():
        update()
        other = pool.submit(lock_then_row, has_lock)
        until(lambda: has_lock.is_set() and is_row_awaited())
        caller_of(here).default_timeout = 0.2
        try:
            assert here.lock("a").acquire(timeout=0.01) is None
            wait()
        finally:
            caller_of(here).default_timeout = 60
    other.result()

async def wait_beside_another_tasks_transaction():
    barrier = threading.Barrier(2)
    hold = await async_here.lock("a").acquire()
    await sync_to_async(lambda: connection.ensure_connection())()
    other = asyncio.ensure_future(sync_to_async(transaction.atomic(lambda: [barrier.wait(), barrier.wait()]))())
    await asyncio.to_thread(barrier.wait)
    caller_of(here).default_timeout = 0.1
    waiting = asyncio.ensure_future(decorated_async())
    await asyncio.sleep(0)
    caller_of(here).default_timeout = 60
    await asyncio.sleep(0.3)
    await asyncio.to_thread(barrier.wait)
    await other
    await asyncio.to_thread(hold.release)
    await waiting

asyncio.run(wait_beside_another_tasks_transaction())
"""
    project.script(LOCKING + KEPT + source)


def test_a_job_does_not_run_inside_a_transaction(project):
    source = """
ran = []
job = here.once("job", lock_per_key=True, attempts=1)(lambda key: ran.append(key))
scheduled = here.schedule("scheduled", "@yearly")(lambda: ran.append("scheduled"))

@async_here.once("async", lock_per_key=True, attempts=1)
async def async_job(key):
    ran.append(key)

calls = [lambda: job(key="call"), lambda: job.run(key="run"), lambda: async_to_sync(async_job)(key="async"), scheduled]
with transaction.atomic():
    for call in calls:
        with pytest.raises(coord.ConfigurationError, match="a run of job .* transaction.on_commit"):
            call()
        transaction.on_commit(call)
    assert not ran
assert ran == ["call", "run", "async", "scheduled"]

with transaction.atomic():
    assert job.run(key="run").outcome == "done"
    assert here.once("not now", key=lambda: None)(lambda: 1)() is None
"""
    project.script(LOCKING + KEPT + source)


def test_a_cron_expression_that_depends_on_the_zone_needs_tz(project):
    source = """
import datetime, itertools, pytest, coord
from django.test import override_settings
from coord.contrib.django import async_here, here

names = map(str, itertools.count())

async def async_job():
    pass

async def async_item(item):
    pass

items, async_items = here.schedule_set("set")(lambda item: None), async_here.schedule_set("async")(async_item)
declarations = [
    lambda when, **tz: here.schedule(next(names), when, **tz)(lambda: None),
    lambda when, **tz: async_here.schedule(next(names), when, **tz)(async_job),
    lambda when, **tz: items.set("item", when, **tz),
    lambda when, **tz: asyncio.run(async_items.set("item", when, **tz)),
]
for zone, same, different in [
    ("Etc/UTC", ["0 9 * * *"], []),
    ("Asia/Tokyo", [3600, "@hourly", "0 */3 * * *"], ["0 9 * * *", "0 */2 * * *", "* * * * MON", "@daily"]),
    ("Asia/Kolkata", ["*/15 * * * *"], ["@hourly"]),
    ("Europe/London", ["5 * * * *"], ["0 9 * * *"]),
]:
    with override_settings(TIME_ZONE=zone):
        for declare in declarations:
            for when in same:
                declare(when)
            for when in different:
                with pytest.raises(coord.ConfigurationError, match=f'tz="{zone}".*tz="UTC" keeps'):
                    declare(when)
                declare(when, tz="UTC")

with override_settings(TIME_ZONE="Asia/Tokyo"):
    items.set("single", datetime.datetime(2100, 1, 1, tzinfo=datetime.timezone.utc))
    here.schedule_set("explicit", tz="UTC")(lambda item: None).set("item", "0 9 * * *")
"""
    project.script(source)


def test_stored_items_keep_running_in_a_project_with_another_zone(project):
    source = """
from coord.contrib.django import here

ran = threading.Event()
items = here.schedule_set("set", immediately=True)(lambda item: ran.set())
"""
    project.script(source + "items.set('item', '0 9 * * *')")
    project.configure("TIME_ZONE = 'Asia/Tokyo'")
    project.script(source + "with here: until(ran.is_set)")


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
    with_django, with_sqlalchemy = (block for block in blocks(read("locks")) if "def deposit(" in block)
    source = f"""
import sqlalchemy

held = []
def committed(*ignored):
    held.append(here.lock("account/1").locked())

def commit(original=connection.commit):
    original()
    committed()

{with_django}
with connection.schema_editor() as editor:
    editor.create_model(Account)
account = Account.objects.create(pk=1)
connections['default'].commit = commit
shop.urlpatterns.append(path("<int:pk>", deposit))
Client().post("/1")

from shop import database
{with_sqlalchemy}
sqlalchemy.event.listen(database.Session, "after_commit", committed)
with database.Session() as first, database.Session() as second:
    rows = [session.get(database.Account, 1) for session in (first, second)]  # loaded before either lock
    for session, row in zip((first, second), rows):
        deposit(session, row)
account.refresh_from_db()
print(account.balance, held, warned)
"""
    assert "3 [True, True, True] []" in project.script(LOCKING + source)
