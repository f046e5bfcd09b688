"""`coord.contrib.django` in a project on SQLite. serving/test_servers.py runs it under real servers, on PostgreSQL."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from frameworks.server import environment
from support.waiting import LONG_WAIT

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
        variables = environment(**{"DJANGO_SETTINGS_MODULE": "settings", "PYTHONDONTWRITEBYTECODE": "1", **variables})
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


def test_an_error_in_a_jobs_module_is_raised(project):
    (project.directory / "shop/jobs.py").write_text("import missing_module")
    assert "No module named 'missing_module'" in project.script("", code=1)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("del BASE_DIR", "Pass data_dir= or set COORD_DATA_DIR"),
        ("COORD = 'data'", "settings.COORD is a str"),
        ("COORD = {'DATA_DIR': 'data'}", "settings.COORD has the unknown key 'DATA_DIR'. Use data_dir,"),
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
