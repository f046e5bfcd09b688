"""Replaces stored/api.json with the API of this checkout. Of the Python names, it keeps those that the manual shows.

The record has the Python API, the command line, the variables, metrics, entry points, extras, fixtures and HTTP routes.
Add any new module, variable, page or action to the lists in tests/real/released/api.py first. The checkout must be
installed with the extra "test".
"""

import argparse
import io
import json
import logging
import os
import re
import subprocess
import sys
import tempfile
from importlib import import_module, metadata
from pathlib import Path
from unittest import mock

import django
import flask
import prometheus_client
from django.apps import apps
from django.conf import settings
from django.core.management import get_commands
from django.urls import is_valid_path

import coord
import coord.aio
import coord.contrib.dashboard
import coord.contrib.flask
import coord.metrics.http
import coord.testing.plugin
from real.released.comparison import broken
from real.released.manual import PACKAGES, read_manual
from real.released.python_names import describe_module
from support.checkout import ROOT
from support.command_line import environment, run
from support.waiting import LONG_WAIT, MAX_WAIT

RECORD = Path(__file__).resolve().parent / "stored/api.json"
#: The accepted differences from the record. Each needs an upgrade step in the changelog.
BREAKS = []
MODULES = [
    *PACKAGES,
    "coord.contrib.celery",
    "coord.contrib.asgi",
    "coord.contrib.systemd",
    "coord.metrics.http",
    "coord.contrib.dashboard",
    "coord.contrib.django",
    "coord.contrib.flask",
    "coord.contrib.wsgi",
]
#: In these modules, only the documented names are public.
PARTS = {
    "coord.testing.history": ["GET", "PUT", "Found", "History"],
    "coord.testing.linearizability": ["check_config"],
}
#: The variables, pages and dashboard actions that are probed.
VARIABLES = [
    "ADVERTISE",
    "ALLOWED",
    "BIND",
    "CONFIG",
    "CONTROL",
    "DATA_DIR",
    "ENDPOINTS",
    "EXPECT",
    "GROUP",
    "INSECURE",
    "JOIN",
    "KEY",
    "LEAVE_ON_STOP",
    "METRICS",
    "MODE",
    "NAME",
    "ON_MAJORITY_LOST",
    "OPTIONS",
    "PEERS",
    "SECRET",
    "SEEDS",
    "SERVE",
    "SINGLE_MACHINE",
    "VOTERS",
]
PAGES = [
    "/",
    "/report.json",
    "/jobs.json",
    "/job.json?name=job",
    "/session.json",
    "/metrics",
    "/livez",
    "/readyz",
    "/leader",
    "/elected/job",
    "/coord-settings.json",
]
ACTIONS = [
    {"action": "pause", "duration": 60, "reason": "test"},
    {"action": "resume"},
    {"action": "run", "again": True},
    {"action": "cancel", "run": "ended"},
    {"action": "transfer", "to": "nobody"},
    {"action": "run", "due": "2026-01-01T00:00:00+00:00"},
    {"action": "run", "name": "set", "item": "item"},
    {"action": "cancel", "name": "set", "item": "item", "run": "ended"},
]
OPTIONS = coord.Options(session_ttl=MAX_WAIT, default_timeout=MAX_WAIT)


def commands(*words):
    """Return the flags and variables in the help of a command and of each subcommand."""
    done = run(*words, "--help", COLUMNS="200", NO_COLOR="1")
    assert done.returncode == 0, done.stderr
    usage = done.stdout.partition("\n\n")[0]
    options = re.findall(r"(?m)^  -.*", done.stdout)
    flags = re.findall(r"(?<![\w-])--?[a-z][\w-]*", "\n".join([usage, *options]))
    found = {" ".join(words): sorted({*flags, *re.findall(r"COORD_[A-Z_]+", done.stdout)})}
    if subcommands := re.search(r"(?m)^  (?:[A-Z]+|\{[\w,-]+\})\n((?:    .*\n?)+)", done.stdout):
        for name in re.findall(r"(?m)^    ([a-z][\w-]*)", subcommands[1]):
            found |= commands(*words, name)
    return found


def variables():
    """Return the variables for which an invalid value changes the outcome of `from_env`, or causes a warning."""

    def outcome(values, **defaults):
        with mock.patch.dict(os.environ, values, clear=True):
            try:
                coord.from_env(registry=None, **defaults)
            except coord.ConfigurationError as error:
                return str(error)

    def is_read(name, **defaults):
        return outcome({name: "? " * 150 + "?"}, **defaults) != outcome({}, **defaults)

    def is_reported(name):
        program = [sys.executable, "-c", "import coord; coord.from_env(data_dir='unused')"]
        done = subprocess.run(
            program, env=environment(**{name: "?"}), capture_output=True, text=True, timeout=LONG_WAIT
        )
        return f"{name} is invalid" in done.stderr

    names = [f"COORD_{name}" for name in VARIABLES]
    return [name for name in names if is_read(name, data_dir="unused") or is_read(name) or is_reported(name)]


def routes(app, prefix=""):
    """Return the pages that a WSGI application serves, and the actions that it accepts."""
    cookies = []

    def request(path, body=b"", **more):
        path, _, query = path.partition("?")
        environ = {
            "REQUEST_METHOD": "POST" if body else "GET",
            "PATH_INFO": prefix + path,
            "QUERY_STRING": query,
            "SERVER_NAME": "localhost",
            "SERVER_PORT": "80",
            "wsgi.url_scheme": "http",
            "wsgi.input": io.BytesIO(body),
            "CONTENT_LENGTH": str(len(body)),
            "CONTENT_TYPE": "application/json",
            "HTTP_COOKIE": "; ".join(cookies[-1:]),
            **more,
        }
        head = []
        text = b"".join(app(environ, lambda status, headers, *_: head.extend([int(status[:3]), headers])))
        cookies.extend(value.partition(";")[0].strip() for name, value in head[1] if name.lower() == "set-cookie")
        return head[0], text

    def accepts(path, fields):
        status, _ = request(path, json.dumps(fields).encode(), HTTP_X_COORD_TOKEN=token)
        # 409 means that there is no such run, candidate or key, and 503 that the machine is slow.
        return status in (200, 409, 503)

    found = [f"GET {path}" for path in PAGES if request(path)[0] in (200, 503)]
    try:
        token = json.loads(request("/session.json")[1])["token"]
    except ValueError, KeyError:  # the application is read-only
        return found
    for action in ACTIONS:
        if accepts("/action", {"name": "job", **action}):
            variant = "".join(f" with {field}" for field in ("item", "due") if field in action)
            found.append(f"POST /action {action['action']}{variant}")
    if accepts("/coord-setting", {"key": "flags/absent", "revision": "1", "text": "true"}):
        found.append("POST /coord-setting")
    return found


def web_names(directory):
    arguments = {"authorize": lambda request: True, "settings": "flags/"}
    with coord.open(data_dir=directory, registry=None, options=OPTIONS, timeout=MAX_WAIT) as here:
        here.schedule("job", "@yearly")(lambda: None).run()
        here.schedule_set("set")(lambda item: None).set("item", "@yearly")
        app = flask.Flask("app")
        app.register_blueprint(coord.contrib.flask.dashboard(here, **arguments), url_prefix="/coord")
        endpoints = [f"endpoint {name}" for name in app.view_functions if name == "coord.dashboard"]
        return {
            "route of the metrics port": routes(coord.metrics.http.wsgi(here)),
            "route of the dashboard": routes(coord.contrib.dashboard.wsgi(here, **arguments)),
            "name in flask": routes(app, "/coord") + endpoints,
        }


def django_names(directory):
    settings.configure(
        INSTALLED_APPS=["coord.contrib.django"], BASE_DIR=directory, COORD={"registry": None, "options": OPTIONS}
    )
    django.setup()
    urls = import_module("coord.contrib.django.urls")
    paths = [*PAGES, "/action", "/coord-setting"]
    with import_module("coord.contrib.django").here:
        return [
            *(f"route {path}" for path in paths if is_valid_path(path.partition("?")[0], urls.__name__)),
            *(f"URL name {urls.app_name}:{pattern.name}" for pattern in urls.urlpatterns if pattern.name),
            *(
                f"permission {model._meta.app_label}.{name}"
                for model in apps.get_models()
                for name, _ in model._meta.permissions
            ),
            *(f"command {name}" for name, app in get_commands().items() if app.startswith("coord")),
            *(f"directory BASE_DIR/{name}" for name in os.listdir(directory)),
        ]


def other_names(manual):
    """Return the names that no module or class lists, by kind."""

    def attributes(instance):
        names = [name for name in dir(instance) if not name.startswith("_") and not hasattr(type(instance), name)]
        return [name for name in names if not manual or manual.shows_attribute(name)]

    distribution = metadata.entry_points(group="console_scripts")["coord"].dist
    registry = prometheus_client.CollectorRegistry()
    with coord.Node(registry=registry, options=OPTIONS) as node:
        found = {
            "metric": sorted(family.name for family in registry.collect()),
            "attribute of a node": attributes(node),
        }
    found["attribute of a node of coord.aio"] = attributes(coord.aio.Node())
    found["entry point"] = sorted(f"{point.group}:{point.name}" for point in distribution.entry_points)
    found["extra"] = sorted({*distribution.metadata.get_all("Provides-Extra")} - {"bench", "docs", "test"})
    found["fixture"] = sorted(name for name in vars(coord.testing.plugin) if name.startswith("coord_"))
    found["variable of from_env"] = variables()
    with tempfile.TemporaryDirectory() as directory:
        found |= web_names(directory)
    with tempfile.TemporaryDirectory() as directory:
        found["name in django"] = django_names(directory)
    return found


def describe(manual=None):
    """Describe the API. With a `manual`, omit the Python names that it does not show."""
    logging.disable(logging.WARNING)
    names = other_names(manual)  # first, because it configures Django
    modules = {name: describe_module(import_module(name), PARTS.get(name), manual) for name in [*MODULES, *PARTS]}
    return {"modules": modules, "commands": commands(), "names": names}


def check():
    """Exit with a line for each incompatible change that is not listed in `BREAKS`, and for each stale entry there."""
    changes, accepted = set(broken(json.loads(RECORD.read_bytes()), describe())), set(BREAKS)
    problems = [*sorted(changes - accepted), *(f"BREAKS wrongly says that {line}" for line in accepted - changes)]
    if problems:
        sys.exit("\n".join(problems))


def main():
    parser = argparse.ArgumentParser(prog="python tests record-api", description=__doc__)
    parser.add_argument("commit", help="the hash of the release's commit, which must be checked out")
    commit = parser.parse_args().commit
    record = describe(read_manual(ROOT)) | {"commit": commit}
    RECORD.write_text(json.dumps(record, separators=(",", ":"), sort_keys=True), "utf-8")
    print(f"Recorded the API of {commit} in {RECORD}.")


if __name__ == "__main__":
    main()
