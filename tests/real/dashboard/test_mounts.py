"""The dashboard mounted in FastAPI, Werkzeug, Flask and Django."""

import asyncio
import shutil
import threading

import django
import httpx
import pytest
from fastapi import FastAPI
from flask import Flask, abort, g
from werkzeug.middleware.dispatcher import DispatcherMiddleware

import coord
import coord.aio
import coord.contrib.flask
from coord.contrib import dashboard
from real.contrib.fixtures import directory  # noqa: F401
from real.dashboard.viewer import Viewer, over_socket, patient_actions  # noqa: F401
from support.checkout import ROOT
from support.fork_server import WITH_DJANGO
from support.node_group import STEADY
from support.server import Server, run
from support.server_options import UVICORN_OPTIONS
from support.slow import slow_after
from support.waiting import until

PAUSE = {"action": "pause", "name": "job"}


@pytest.fixture
def here():
    with coord.Node("web", options=STEADY, registry=None) as node:
        node.once("job", key="1")(lambda: None)()
        yield node


def client_of(app):
    return httpx.Client(transport=httpx.WSGITransport(app), base_url="http://shop.test")


@pytest.mark.parametrize(("is_async", "root_path"), [(True, ""), (False, "/removed/by/proxy")])
def test_fastapi(here, is_async, root_path):
    threads = set()

    def authorize(scope):
        threads.add(threading.current_thread())
        return dict(scope["headers"]).get(b"user", b"").decode()

    async def authorize_async(scope):
        return authorize(scope)

    async def endless():
        while True:
            yield b" " * 1000

    async def main():
        app, handle = FastAPI(), coord.aio.Coordinator(here)
        app.mount(
            "/ops/coord",
            dashboard.asgi(handle, authorize=authorize_async if is_async else authorize, settings="flags/"),
        )
        transport = httpx.ASGITransport(app, root_path=root_path)
        async with httpx.AsyncClient(transport=transport, base_url="http://a.test/ops/coord") as client:
            assert (await client.get("jobs.json")).status_code == 403
            client.headers["User"] = "ada"
            assert "<title>" in (await client.get("http://a.test/ops/coord", follow_redirects=True)).text
            client.headers["X-Coord-Token"] = (await client.get("session.json")).json()["token"]
            assert (await client.post("action", json=PAUSE)).json()["message"] == "job is paused."
            assert (await client.post("action", content=endless())).status_code == 413
            assert (await client.post("coord-setting", content=endless())).status_code == 413
            edit = {"key": "flags/a", "revision": str(await handle.config.put("flags/a", "")), "text": "x" * 20_000}
            assert (await client.post("coord-setting", json=edit)).status_code == 200

    asyncio.run(main())
    assert (threading.current_thread() in threads) == is_async, "a regular callback must not block the event loop"


def test_async_hooks_record_their_failures(here):
    async def crash(leadership):
        raise OSError("cannot reach postgresql://app:secret@db/shop")

    async def main():
        handle = coord.aio.Coordinator(here)
        handle.on_leader(crash)
        handle.shards("mail", count=1).on_assigned(crash)
        expected = ("failing", "election 'leader'"), ("failing", "shards 'mail'")
        return await asyncio.to_thread(Viewer.of(here).await_problems, *expected)

    assert ["in crash" in failure["traceback"] for failure in asyncio.run(main())["failures"]] == [True, True]
    assert "secret" not in str(here.config.items("coord/failures/"))
    assert "Traceback" not in here.health().report()


def test_dispatcher_middleware(here):
    app = DispatcherMiddleware(Flask("shop"), {"/ops/coord": dashboard.wsgi(here, authorize=lambda environ: True)})
    viewer = Viewer(client_of(app), "/ops/coord")
    assert viewer.client.get("/ops/coord").headers["Location"] == "./coord/", "the redirect must work behind a proxy"
    assert "<title>" in viewer.client.get("/ops/coord", follow_redirects=True).text
    assert viewer.post(json=PAUSE).status_code == 200
    assert viewer.await_state("job", "paused")["pause"]["by"] == "dashboard"


def test_flask(here):
    app, users = Flask("shop"), ["ada"]
    app.before_request(lambda: setattr(g, "user", users[-1]))
    blueprint = coord.contrib.flask.dashboard(
        here, authorize=lambda request: abort(401) if g.user == "?" else g.user, settings="flags/"
    )
    app.register_blueprint(blueprint, url_prefix="/coord")
    viewer = Viewer(client_of(app), "/coord")
    assert viewer.client.get("/coord").headers["Location"] == "./coord/", "the redirect must work behind a proxy"
    assert "<title>" in viewer.client.get("/coord", follow_redirects=True).text
    assert viewer.post(json=PAUSE).status_code == 200
    assert viewer.await_state("job", "paused")["pause"]["by"] == "ada"
    assert viewer.edit("flags/on", "false", here.config.put("flags/on", True)).status_code == 200
    assert viewer.get("coord-settings.json")["rows"][0]["text"] == "false"
    for user, status in (None, 403), ("?", 401):
        users.append(user)
        assert viewer.client.get("/coord/jobs.json").status_code == status


NONCE_ONLY = """
from django.utils.csp import CSP
MIDDLEWARE = [*MIDDLEWARE, "django.middleware.csp.ContentSecurityPolicyMiddleware"]
TEMPLATES[0]["OPTIONS"]["context_processors"].append("django.template.context_processors.csp")
SECURE_CSP = {"default-src": [CSP.NONE], "script-src": [CSP.NONCE]}
"""
USERS = """
from django.contrib.auth.models import Permission, User
from django.core.management import call_command
call_command("migrate")
call_command("check", fail_level="WARNING")
call_command("makemigrations", check=True)
call_command("dumpdata", all=True)
users = {"nobody": [], "viewer": ["view_dashboard"], "operator": ["operate_jobs"], "editor": ["edit_settings"]}
for name, codes in users.items():
    user = User.objects.create_user(name, password="pw", is_staff=True)
    user.user_permissions.set([Permission.objects.get(codename=code) for code in codes])
from coord.contrib.django import here
here.config["flags/on"] = True
"""
ASGI = """
import os
from coord.contrib.django import get_asgi_application
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
application = get_asgi_application()
"""
SERVERS = {
    "wsgi": ["gunicorn", "wsgi", "--bind", "unix:{socket}", "--workers", "2", "--preload"],
    "asgi": ["uvicorn", "asgi:application", "--uds", "{socket}", *UVICORN_OPTIONS],
}


@pytest.mark.parametrize("interface", slow_after(1, list(SERVERS)))
def test_the_django_example(directory, interface):  # noqa: F811
    ignored = shutil.ignore_patterns("*data", "db.sqlite3")
    shutil.copytree(ROOT / "examples/django_app", directory, dirs_exist_ok=True, ignore=ignored)
    (directory / "asgi.py").write_text(ASGI)
    urls = directory / "urls.py"
    urls.write_text(urls.read_text().replace('django.urls")', 'django.urls"), {"settings": "flags/"}'))
    with (directory / "settings.py").open("a") as settings:
        settings.write('PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]\n')
        if django.VERSION >= (6,):
            settings.write(NONCE_ONLY)
        if interface == "wsgi":
            settings.write("APPEND_SLASH = False\n")
            settings.write('MIDDLEWARE = [*MIDDLEWARE, "django.contrib.auth.middleware.LoginRequiredMiddleware"]\n')
            urls.write_text(urls.read_text() + "last_run.login_required = False\n")
        else:  # a prefix with a trailing slash works too
            urls.write_text(urls.read_text().replace('path("coord",', 'path("coord/",'))
    run("manage.py", "shell", "-c", USERS, directory=directory, forked=WITH_DJANGO)
    with Server(directory, *SERVERS[interface], cwd=directory) as server:
        server.get()
        with over_socket(server.socket) as client:
            viewer, name = Viewer(client, "/coord"), "sessions/clear"

            def log_in(user):
                client.cookies.clear()
                assert client.get("/coord/jobs.json").status_code == 403
                form = client.get("/coord", follow_redirects=True).url
                fields = {"username": user, "password": "pw", "csrfmiddlewaretoken": client.cookies["csrftoken"]}
                page = client.post(form, data=fields, follow_redirects=True)
                assert page.url.path == ("/coord" if (user, interface) == ("nobody", "wsgi") else "/coord/")
                return page.status_code

            assert client.get("/coordinates.json").status_code == 404, "the path belongs to the application"
            assert log_in("nobody") == client.get("/coord/jobs.json").status_code == 403
            assert client.get("/coord/?asset=script").status_code == 403
            refusal = client.get("/coord/")
            assert refusal.headers["Content-Type"].startswith("text/plain")
            assert "coord_contrib.view_dashboard" in refusal.text
            assert log_in("viewer") == 200
            assert "script-src 'self'" in client.get("/coord/").headers["Content-Security-Policy"]
            assert client.get("/coord/?asset=script").headers["Content-Type"].startswith("text/javascript")
            until(lambda: viewer.get("jobs.json")["jobs"], "the job is listed")
            assert not viewer.get("session.json")["actions"]
            assert viewer.act("pause", name).status_code == 403
            assert log_in("operator") == 200
            assert client.post("/coord/action", json={"action": "pause", "name": name}).status_code == 403
            until(lambda: viewer.act("pause", name).is_success, "the pause")
            assert viewer.await_state(name, "paused")["pause"]["by"] == "operator"
            assert not viewer.get("session.json")["settings"]
            assert client.get("/coord/coord-settings.json").status_code == 403
            assert viewer.edit("flags/on", "false", 1).status_code == 403
            assert log_in("editor") == 200
            assert viewer.act("resume", name).status_code == 403
            rows = until(lambda: client.get("/coord/coord-settings.json").json().get("rows"), "the settings")
            until(lambda: viewer.edit("flags/on", "false", rows[0]["revision"]).status_code != 503, "the edit")
            assert until(lambda: client.get("/coord/coord-settings.json").json().get("rows"))[0]["text"] == "false"
        server.stop()
    assert "'operator' asked to pause job 'sessions/clear'" in server.log()
    assert "Traceback" not in server.log()


def test_django_without_auth_has_no_warning_or_migration(tmp_path):
    program = """
import django
from django.conf import settings
from django.core.management import call_command
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(INSTALLED_APPS=["coord.contrib.django"], DATABASES={"default": database}, COORD={"data_dir": "data"})
django.setup()
call_command("check", fail_level="WARNING")
call_command("makemigrations", check=True)
call_command("migrate", run_syncdb=True)
call_command("dumpdata")
"""
    assert "No migrations to apply" in run("-W", "error", "-c", program, directory=tmp_path, forked=False)
