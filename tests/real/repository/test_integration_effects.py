"""Checks the effects that the guides promise for frameworks, workers and the mounted dashboard.

test_deployment_guide.py runs the servers of frameworks.md.
"""

# ruff: noqa: F811

import re
import signal
from importlib.util import find_spec
from pathlib import Path

import pytest

from real.contrib.serving.setups import start_redis
from real.repository.deployment_commands import (
    DJANGO_JOBS,
    FLASK,
    MIGRATING_FACTORY,
    MIGRATING_FASTAPI,
    MIGRATING_WSGI,
    SETTINGS,
)
from real.repository.guide_programs import (  # noqa: F401
    CONSOLE,
    DJANGO_SITE,
    LIFESPAN,
    OPENING,
    await_waiter,
    command,
    console,
    here,
    host,
    snippet,
    table,
    write_coordination,
)
from support.pages import blocks, inline, read
from support.server_options import UVICORN_OPTIONS
from support.slow import slow, slow_after
from support.waiting import until

# Most of these programs are servers, which decide when their processes import coord.
pytestmark = pytest.mark.usefixtures("new_interpreters")

MIGRATIONS = {
    "fastapi": (MIGRATING_FASTAPI, LIFESPAN),
    "flask": (MIGRATING_FACTORY, "create_app()\nprint('started')\ninput()"),
    "django": (MIGRATING_WSGI, "print('started')\ninput()"),
}

UVICORN = " ".join(["uvicorn app:application --uds socket", *UVICORN_OPTIONS])


@pytest.mark.parametrize("framework", slow(*MIGRATIONS))
def test_a_worker_waits_for_the_migration_of_another(host, here, framework):
    pytest.importorskip(framework)
    code, ending = MIGRATIONS[framework]
    Path("shop").mkdir()
    Path("settings.py").write_text(SETTINGS)
    with here.lock("migrate"):
        worker = host.start("-c", code + ending, COORD_DATA_DIR="shared")
        await_waiter()
        assert "migrating" not in worker.errors and worker.output == ""
    until(lambda: "started" in worker.output, "the worker loads")
    worker.send()
    worker.wait()


#: The start of each command in the table of workers, and the file and the snippet that it names.
WORKERS = {
    "coord worker app:app": ("app.py", FLASK),
    "coord worker main:here": ("main.py", MIGRATING_FASTAPI),
    "python manage.py coord worker": ("shop/jobs.py", DJANGO_JOBS),
}


@pytest.mark.parametrize("line", slow(*WORKERS))
def test_each_command_for_a_dedicated_worker_runs_the_job(host, here, line):
    for module in "django", "fastapi", "flask":
        pytest.importorskip(module)
    name, code = WORKERS[line]
    Path("shop").mkdir()
    Path("settings.py").write_text(SETTINGS)
    Path("manage.py").write_text("import django.core.management as management\nmanagement.execute_from_command_line()")
    Path(name).write_text(re.sub(r'"0 2 \* \* \*"|(?<="report", )10', "1", code))
    variables = {"COORD_DATA_DIR": "shared", "COORD_SERVE": 0, "DJANGO_SETTINGS_MODULE": "settings"}
    program, *arguments = inline("deployment", line).split()
    if program == "python":
        host.run("manage.py", "migrate", **variables)
    worker = host.start(*(arguments if program == "python" else ["-m", program, *arguments]), **variables)
    until(lambda: "reports/last" in here.config or "sessions/deleted" in here.config, "the job runs")
    if program == "python":
        assert "sessions/clear" in host.run(
            *inline("frameworks", "python manage.py coord job").split()[1:], **variables
        )
    assert worker.terminate() == 0
    assert "migrating" not in worker.errors, "the worker runs no lifespan"


#: The first run lasts until just after the test has signalled the server.
JOB = """
import time
@here.schedule("report", 1)
def report(due):
    here.config["started"] = str(due)
    while "signalled" not in here.config:
        time.sleep(0.05)
    time.sleep(0.5)
    here.config[f"finished/{due}"] = True
"""
WSGI = "import coord.contrib.wsgi\napplication = lambda environ, start_response: []\n{setup}"
QUART = "import coord.contrib.asgi, quart\napplication = quart.Quart('shop')\napplication = {setup}"
DRAMATIQ = "import dramatiq.brokers.stub\ndramatiq.set_broker(dramatiq.brokers.stub.StubBroker(middleware=[]))\n{setup}"
#: By the arguments of Python: the row in the table of frameworks, and the module around the row's code.
FRAMEWORKS = {
    "gunicorn app --bind unix:socket": ("any WSGI application", WSGI),
    UVICORN: ("any ASGI application, such as Quart", QUART),
    "rq.cli worker -c app --url unix://{directory}/redis": ("RQ, Dramatiq", "{setup}"),
    "dramatiq app --processes 1": ("RQ, Dramatiq", DRAMATIQ),
}


def check_serves(host, here, line):
    """Check that the server runs `JOB` without a request, and that SIGTERM lets the run finish."""
    pytest.importorskip(re.match(r"\w+", line)[0])
    # gunicorn creates its control socket in one of these directories.
    variables = dict.fromkeys(["HOME", "XDG_RUNTIME_DIR"], host.directory)
    server = host.start("-m", *line.format(directory=host.directory).split(), **variables)
    due = until(lambda: here.config.get("started"), "the job starts")
    server.send_signal(signal.SIGTERM)
    here.config["signalled"] = True
    server.wait(code=None)
    assert f"finished/{due}" in here.config


def test_every_row_in_the_table_of_frameworks_has_a_test():
    # The dedicated worker is tested above, and uWSGI in tests/real/contrib/serving.
    others = {"mod_wsgi, Hypercorn, or a server without a plugin", "uWSGI", "eventlet"}
    assert set(table("integrations", "| framework |")) == {row for row, _ in FRAMEWORKS.values()} | others


@pytest.mark.parametrize("line", slow_after(1, list(FRAMEWORKS)))
def test_the_setup_of_a_framework_runs_the_job_to_its_end(harness, host, here, line):
    row, module = FRAMEWORKS[line]
    if module is QUART:
        pytest.importorskip("quart")
    if "redis" in line:
        start_redis(harness, host.directory)
    setup = re.search(r"`([^`]+\))`", table("integrations", "| framework |")[row])[1]
    write_coordination()
    Path("app.py").write_text(f"from coordination import here\n{JOB}{module.format(setup=setup)}")
    check_serves(host, here, line)


@pytest.mark.slow
def test_eventlet_gets_an_error(host):
    if find_spec("eventlet") is None:  # after an import, eventlet would warn at every fork
        pytest.skip("eventlet is not installed")
    write_coordination()
    program = host.start("-c", "import eventlet; eventlet.monkey_patch(); from coordination import here; here.start()")
    program.wait(code=1)
    assert re.search("ConfigurationError: .*eventlet", program.errors)


CHANNELS = """
import os
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
import coord.contrib.asgi
from channels.routing import ProtocolTypeRouter
from coord.contrib.django import async_here, here
from django.core.asgi import get_asgi_application
routes = {"http": get_asgi_application()}
"""


@pytest.mark.parametrize("line", slow(UVICORN, "daphne app:application --unix-socket socket"))
def test_the_wrapped_router_of_channels_runs_the_job_to_its_end(host, here, line):
    pytest.importorskip("channels")
    Path("shop").mkdir()
    Path("settings.py").write_text(SETTINGS + 'COORD = {"data_dir": "shared"}')
    Path("app.py").write_text(CHANNELS + JOB + inline("integrations", "application = ").replace("...", "routes"))
    check_serves(host, here, line)


BEAT = """
import os
from celery import Celery, signals
app = Celery("app", broker="memory://")
app.conf.beat_schedule = {"tick": {"task": "tick", "schedule": 0.2}}
signals.after_task_publish.connect(lambda **details: open(f"sent-{os.getpid()}", "a").close(), weak=False)
"""


@pytest.mark.slow
def test_one_beat_sends_and_another_takes_over(host, here):
    def senders():
        return [each for each in beats if Path(f"sent-{each.pid}").exists()]

    pytest.importorskip("celery")
    write_coordination()
    setting = snippet("integrations", "app.conf.coordinator")
    Path("app.py").write_text(BEAT + setting)
    beats = [host.start("-m", *setting.partition("# ")[2].split()) for _ in range(2)]
    until(lambda: all(f"-{each.pid}" in command("elections", "coord election ls") for each in beats), "two candidates")
    (leader,) = until(senders, "a beat sends the task")
    assert here.config.keys("celery-beat/app/")
    leader.terminate()
    until(lambda: len(senders()) == 2, "the other beat takes over")


@pytest.mark.slow
def test_the_handler_returns_503_after_the_majority_is_lost(harness):
    pytest.importorskip("flask")
    hosts = harness.deploy("three_hosts")
    others = [host.start("-c", OPENING + "here.wait()", forked=True) for host in hosts[1:]]
    web = hosts[0].start("-c", snippet("frameworks", "@app.errorhandler") + CONSOLE)
    assert web.read() == "ready"
    status = "app.test_client().post('/charge/ada').status_code"
    until(lambda: web.ask(status) == "200", "the group starts")
    for other in others:
        other.kill()
    until(lambda: web.ask(status) != "200", "the request fails")
    assert web.ask(status) == "503"


def documented_mount(start, *, has_prefix):
    """Return the manual's expression that mounts the dashboard and begins with `start`."""
    if start == "DispatcherMiddleware":
        line = inline("operating-jobs", start)
        prefix = inline("operating-jobs", "settings=")
        return line.replace("admin_name)", f"admin_name, {prefix})") if has_prefix else line
    (line,) = re.findall(rf"{re.escape(start)}.*flags/.*\)", "".join(blocks(read("operating-jobs"))))
    return line if has_prefix else re.sub(r', (settings="flags/"|{"settings": "flags/"})', "", line)


#: The start of a mount, with the application's setup and the functions `get` and `post`, which return a response.
MOUNTS = {
    "app.register_blueprint": """
from flask import Flask
from coord.contrib.flask import dashboard
app = Flask("shop")
{mount}
client = app.test_client()
get = lambda path: client.get(path, follow_redirects=True)
post = client.post
""",
    "app.mount": """
import asyncio, httpx
from fastapi import FastAPI
from coord.contrib import dashboard
app = FastAPI()
{mount}
client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop.test", follow_redirects=True)
get = lambda path: asyncio.run(client.get(path))
post = lambda path, **options: asyncio.run(client.post(path, **options))
""",
    "DispatcherMiddleware": """
from flask import Flask
from werkzeug.middleware.dispatcher import DispatcherMiddleware
from werkzeug.test import Client
from coord.contrib import dashboard
app = Flask("shop")
client = Client({mount})
get = lambda path: client.get(path, follow_redirects=True)
post = client.post
""",
}


@pytest.mark.parametrize("mount", slow(*MOUNTS))
def test_the_mounted_dashboard_shows_the_jobs_only_to_an_admin(console, mount):
    for module in "fastapi", "flask", "httpx":
        pytest.importorskip(module)
    application = MOUNTS[mount].format(mount=documented_mount(mount, has_prefix=False))
    web = console(snippet("schedules", "def sweep") + "users = [None]\nadmin_name = lambda _: users[-1]" + application)
    assert web.ask("get('/coord/jobs.json').status_code") == "403"
    web.ask("users.append('ada')")
    assert web.ask("'<title>' in get('/coord').text") == "True"
    until(lambda: "reports/nightly" in web.ask("get('/coord/jobs.json').text"), "the dashboard lists the job")


EDITOR = """
import json
def submit(page, **body):
    token = json.loads(get("/coord/session.json").text).get("token", "")
    return post(f"/coord/{page}", json=body, headers={"X-Coord-Token": token}).status_code
"""


def check_editor(here, web, admit):
    """Check that the user can read and edit only the keys below "flags/", and only after the expression `admit`."""

    def edit(key):
        return web.ask(f"submit('coord-setting', key={key!r}, revision='{revisions[key]}', text='upwards')")

    revisions = {key: here.config.put(key, f"old {key}") for key in ("flags/motto", "password")}
    assert web.ask("get('/coord/coord-settings.json').status_code") == edit("flags/motto") == "403"
    web.ask(admit)
    shown = web.ask("get('/coord/coord-settings.json').text")
    assert "old flags/motto" in shown and "password" not in shown
    assert edit("flags/motto") == "200"
    assert edit("password").startswith("4")
    assert [here.config[key] for key in revisions] == ["upwards", "old password"]


@pytest.mark.parametrize("mount", slow_after(1, list(MOUNTS)))
def test_an_admin_edits_the_settings_in_the_mounted_dashboard(here, console, mount):
    for module in "fastapi", "flask", "httpx":
        pytest.importorskip(module)
    application = MOUNTS[mount].format(mount=documented_mount(mount, has_prefix=True))
    web = console(f"{OPENING}users = [None]\nadmin_name = lambda _: users[-1]{application}{EDITOR}")
    check_editor(here, web, "users.append('ada')")


@pytest.mark.parametrize("has_prefix", slow(False, True))
def test_the_dashboard_of_django_shows_values_only_with_a_prefix(here, console, has_prefix):
    pytest.importorskip("django")
    here.config["flags/motto"] = "onwards"
    web = console(DJANGO_SITE.replace("MOUNT", documented_mount('path("coord"', has_prefix=has_prefix)))
    assert web.ask("client.get('/coord/jobs.json').status_code") in ("302", "403")
    web.ask("client.force_login(User.objects.create_superuser('ada'))")
    assert web.ask("'<title>' in client.get('/coord/').content.decode()") == "True"
    assert ("onwards" in web.ask("client.get('/coord/coord-settings.json').content")) == has_prefix


def test_djangos_test_client_follows_the_redirect_of_the_dashboard(console):
    pytest.importorskip("django")
    web = console(DJANGO_SITE.replace("MOUNT", documented_mount('path("coord"', has_prefix=False)))
    web.ask("client.force_login(User.objects.create_superuser('ada'))")
    assert web.ask("(page := get('/coord', follow=True)).redirect_chain") == "[('./coord/', 308)]"
    assert web.ask("'<title>' in page.text") == "True"


@pytest.mark.slow
def test_djangos_permission_allows_editing_settings_but_not_operating_jobs(here, console):
    pytest.importorskip("django")
    web = console(DJANGO_SITE.replace("MOUNT", documented_mount('path("coord"', has_prefix=True)) + EDITOR)
    web.ask("client.force_login(user := User.objects.create_user('ada'))")
    app, name = inline("operating-jobs", "coord_contrib.edit").split(".")
    permission = f"Permission.objects.get(content_type__app_label={app!r}, codename={name!r})"
    check_editor(here, web, f"user.user_permissions.add({permission})")
    assert web.ask("get('/coord/jobs.json').status_code") == "200"
    assert web.ask("submit('action', action='pause', name='report')") == "403"
