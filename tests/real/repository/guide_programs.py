"""Reads snippets and commands from the guides, and runs them in processes that share a data directory.

The programs use `from_env` with the printed data directory. The group's member runs in the test's process, so that it
outlives the programs.
"""

import re
import shlex
from pathlib import Path

import pytest

import coord
from support.command_line import parsed, run
from support.node_group import STEADY
from support.pages import blocks, inline, read
from support.waiting import MAX_WAIT, until

#: Answers each expression on stdin with its value, or with the name of its exception.
CONSOLE = """
import sys, traceback
print("ready", flush=True)
for line in sys.stdin:
    try:
        print(repr(eval(line)), flush=True)
    except (Exception, SystemExit) as error:
        traceback.print_exc()
        print(type(error).__name__, flush=True)
"""
#: The start of the pages whose later snippets continue the first one.
OPENING = 'import coord\nhere = coord.from_env(data_dir="shared")\nconfig = here.config\n'
#: Runs the application's lifespan, as a server does. With WebSockets, uvicorn may load wsproto, and warn about it.
LIFESPAN = """
import asyncio
from uvicorn import Config
from uvicorn.lifespan.on import LifespanOn
async def serve():
    server = LifespanOn(Config(app, ws="none", log_config=None))
    await server.startup()
    print("started")
    while await asyncio.to_thread(input):
        print(flags)
    await server.shutdown()
asyncio.run(serve())
"""


def snippet(page, text, changes=None):
    """Return the page's only Python block that contains `text`. Each of the `changes` must apply."""
    (code,) = (block for block in blocks(read(page)) if text in block)
    for old, new in (changes or {}).items():
        assert old in code
        code = code.replace(old, new)
    return code


def table(page, heading):
    """Return the second cell of each row by its first cell, for the page's table that starts with `heading`."""
    rows = read(page).partition(f"\n{heading}")[2].partition("\n\n")[0].splitlines()[2:]
    return dict(row.strip("| ").split(" | ")[:2] for row in rows)


def command(page, start, *more):
    """Run a command of the page, which must succeed, and return its output."""
    line, _, target = inline(page, start).partition(" > ")
    done = run(*shlex.split(line)[1:], *more, COORD_DATA_DIR="shared")
    assert done.returncode == 0, done.stderr
    if target:
        Path(target).write_text(done.stdout)
    return done.stdout


def await_waiter():
    until(lambda: any(lock["waiting"] for lock in parsed("lock", "ls", "-d", "shared")), "a process waits for the lock")


def start_console(host, code):
    """Run the code in a new process, which then evaluates the expressions of `ask`."""
    code = code.replace("here.stop()\n", "").replace("here.wait()", "here.start()")
    program = host.start("-c", code + CONSOLE, forked=True)
    while program.read() != "ready":
        pass
    return program


def await_metric(host, code, pattern):
    """Run the code in the process of the member, which has the metrics. Return the pattern's matches in them."""
    worker = start_console(host, f"import prometheus_client\n{code}")
    return until(lambda: re.findall(pattern, worker.ask("prometheus_client.generate_latest()")), pattern, interval=0.1)


@pytest.fixture
def host(harness, monkeypatch):
    host = harness.host("a", PYTHONUNBUFFERED=1)
    monkeypatch.chdir(host.directory)
    return host


@pytest.fixture
def here(host):
    with coord.open(data_dir=host.directory / "shared", options=STEADY, registry=None) as here:
        here.wait_ready(MAX_WAIT)
        yield here
        host.kill()


@pytest.fixture
def start(host, here):
    return lambda code: host.start("-c", code, forked=True)


@pytest.fixture
def console(host, here):
    return lambda code: start_console(host, code)


def write_coordination():
    Path("coordination.py").write_text(snippet("integrations", "# coordination.py", {"/var/lib/app/coord": "shared"}))


DJANGO_SITE = """
import django
from django.conf import settings
from django.core.management import call_command
from django.test import Client
from django.urls import include, path
settings.configure(
    BASE_DIR=".",
    COORD={"data_dir": "shared"},
    SECRET_KEY="test",
    ALLOWED_HOSTS=["testserver"],
    ROOT_URLCONF="__main__",
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    INSTALLED_APPS=[*(f"django.contrib.{app}" for app in ("auth", "contenttypes", "sessions")), "coord.contrib.django"],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
)
django.setup()
urlpatterns = [MOUNT]
call_command("migrate", verbosity=0)
from django.contrib.auth.models import Permission, User
client = Client()
def get(path, **options):
    response = client.get(path, **options)
    client.cookies.load(response.get("Set-Cookie", ""))  # unlike a browser, the client ignores this header
    return response
post = lambda path, json, headers: client.post(path, json, "application/json", headers=headers)
"""
