"""Checks the leader loops, locks, flags and dashboards of frameworks.md, and the recipes for factories and daemons."""

# ruff: noqa: F811

import signal
from pathlib import Path

import pytest

from real.health.daemon_programs import PROGRAM
from real.health.hosts import get
from real.repository import deployment_commands as printed
from real.repository.guide_programs import (  # noqa: F401
    DJANGO_SITE,
    OPENING,
    console,
    here,
    host,
    snippet,
    start,
    start_console,
    write_coordination,
)
from support.command_line import parsed, run
from support.pages import ROOT, blocks, inline
from support.ports import free_port
from support.slow import slow, slow_except
from support.waiting import until

#: Each application defines `get` and `post`, which return a response, and `log_in`.
FASTAPI = f"""
{printed.FASTAPI}
{printed.PLAIN_ENDPOINT}
{printed.FASTAPI_DASHBOARD}
from fastapi import Request
from fastapi.testclient import TestClient
from starlette.middleware.sessions import SessionMiddleware
app.add_middleware(SessionMiddleware, secret_key="test")
@app.post("/login")
def login(request: Request, is_admin: bool):
    request.session.update(user="ada", is_admin=is_admin)
client = TestClient(app).__enter__()
get = client.get
post = client.post
log_in = lambda is_admin: post(f"/login?is_admin={{is_admin}}")
"""
FLASK = f"""
{printed.FLASK}
{printed.FLASK_DASHBOARD}
app.secret_key = "test"
client = app.test_client()
get = client.get
post = client.post
def log_in(is_admin):
    with client.session_transaction() as stored:
        stored.update(user="ada", is_admin=is_admin)
"""
DJANGO = f"""
{DJANGO_SITE.replace("MOUNT", "")}
{printed.DJANGO_JOBS}
{printed.DJANGO_VIEWS}
{printed.DJANGO_MIDDLEWARE}
settings.MIDDLEWARE.append("__main__.CoordErrors")
{printed.DJANGO_DASHBOARD}
urlpatterns.append(path("charge/<customer>", charge))
post = client.post
log_in = lambda is_admin: client.force_login(User.objects.create(username=str(is_admin), is_superuser=is_admin))
"""
APPLICATIONS = {"fastapi": FASTAPI, "flask": FLASK, "django": DJANGO}


def application(framework: str) -> str:
    pytest.importorskip(framework)
    if framework == "fastapi":
        pytest.importorskip("httpx")
        pytest.importorskip("itsdangerous")
    return APPLICATIONS[framework].replace("timeout=5", "timeout=0.5").replace("wait(5)", "wait(0.05)")


@pytest.mark.parametrize("framework", slow_except(["fastapi"], APPLICATIONS))
def test_a_view_takes_the_lock_and_sees_the_flag_of_the_script(here, console, start, framework):
    web = console(application(framework))
    charge = "post('/charge/ada').text.replace(' ', '').strip()"
    with here.lock("customer/ada"):
        assert web.ask("post('/charge/ada').status_code") == "503"
    until(lambda: web.ask(charge) == repr('{"charged":"ada"}'), "the request gets the lock")
    start(printed.SCRIPT).wait()
    assert web.ask(charge) == repr('{"charged":null}')


#: Adds a view that writes and a view that reads, both with a short timeout.
VIEWS = """
blocking = getattr(here, "sync", here)
def write_view():
    return {"revision": blocking.config.put("order", 1, timeout=0.5)}
def read_view():
    return {"order": blocking.config.get("order", linearizable=True, timeout=0.5)}
for url, view in ("write", write_view), ("read", read_view):
    if "urlpatterns" in globals():
        urlpatterns.append(path(url, lambda _, view=view: JsonResponse(view())))
    else:
        app.post(f"/{url}")(view)
def answer(url):
    response = post(url)
    return f"{response.status_code} {response.text}"
"""


def kubernetes_example() -> str:
    pytest.importorskip("flask")
    code = (ROOT / "examples/kubernetes/app.py").read_text(encoding="utf-8")
    return code.replace("from coordination import here\n", OPENING) + "post = app.test_client().post\n"


@pytest.mark.parametrize("recipe", [*APPLICATIONS, "kubernetes"])
def test_a_write_without_a_reply_does_not_invite_a_retry(host, recipe):
    code = kubernetes_example() if recipe == "kubernetes" else application(recipe)
    member = start_console(host, OPENING + "here.start()\n")
    web = start_console(host, code + VIEWS)

    def answers_during_a_pause():
        until(lambda: web.ask("answer('/write')").startswith("'200 "), "a write succeeds")
        member.send_signal(signal.SIGSTOP)
        try:
            write, read = web.ask("answer('/write')"), web.ask("answer('/read')")
        finally:
            member.send_signal(signal.SIGCONT)
        # On a busy machine, the write can precede the pause, or time out before it is sent.
        return None if write.startswith(("'200 ", "'503 ")) else (write, read)

    write, read = until(answers_during_a_pause, "a write is sent, and gets neither 200 nor 503")
    assert write.startswith("'500 ") and "the request may have taken effect" in write
    assert "check the outcome of /write" in web.errors
    assert read.startswith("'503 ")


def test_a_plain_endpoint_takes_the_same_lock(here, console):
    web = console(application("fastapi"))
    with here.lock("customer/ada"):
        assert web.ask("post('/refund/ada').status_code") == "503"
    until(lambda: web.ask("post('/refund/ada').json()") == "{'refunded': 'ada'}", "the request gets the lock")


@pytest.mark.parametrize("framework", slow_except(["django"], APPLICATIONS))
def test_only_an_admin_sees_the_dashboard_and_its_flags(here, console, framework):
    here.config["flags/charging"] = True
    web = console(application(framework))
    assert web.ask("get('/coord/coord-settings.json').status_code") == "403"
    web.ask("log_in(False)")
    assert web.ask("get('/coord/').status_code") == "403"
    web.ask("log_in(True)")
    assert web.ask("'<title>' in get('/coord/').text") == "True"
    assert "charging" in web.ask("get('/coord/coord-settings.json').text")


def test_the_metrics_port_shows_the_dashboard(host):
    port = free_port()
    name, _, value = inline("frameworks", "COORD_METRICS=").replace("9464", str(port)).partition("=")
    host.start("-c", OPENING + "here.wait()", **{name: value})
    until(lambda: "<title>" in str(get(port, "")), "the port serves the page")


@pytest.mark.parametrize("framework", [*slow("flask"), "django"])
def test_the_leader_loop_runs(start, framework):
    assert start(application(framework) + "here.wait()").read().endswith("polls for orders")


def test_each_iteration_of_flasks_leader_loop_has_its_own_context(start):
    counter = 'g.count = g.get("count", 0) + 1; print(g.count, '
    code = application("flask").replace("print(here.name, ", counter) + "here.wait()"
    program = start(f"from flask import g\n{code}")
    assert [program.read().split()[0] for _ in range(2)] == ["1", "1"]


def test_a_factory_takes_its_interval_and_its_switch_from_the_configuration(here, console):
    pytest.importorskip("flask")
    write_coordination()
    code = "import sys; sys.path.insert(0, '.')\n" + snippet("integrations", "# feeds.py")
    shell = console(code + "create_app(POLL=True)\nhere.config.get('poller')")
    console(code + "create_app(FETCH_SECONDS=3600)\ncreate_app(FETCH_SECONDS=1)\nhere.start()")
    first = until(lambda: here.config.get("feeds/fetched"), "the job runs")
    until(lambda: here.config["feeds/fetched"] != first, "the job has the second interval")
    assert here.election("poller").leader() is None, "neither the shell nor the worker without the switch campaigns"
    shell.ask("here.start()")
    until(lambda: "poller" in here.config, "the worker with the switch leads")


def start_daemons(start, code):
    """Return the active daemon and its standby."""
    active = start(code)
    until(lambda: "sends the alerts" in active.output, "the first daemon leads")
    standby = start(code)
    until(lambda: any(row["candidates"] for row in parsed("election", "ls", "-d", "shared")), "a standby")
    return active, standby


def test_a_daemon_exits_after_one_term(start):
    active, standby = start_daemons(start, PROGRAM.replace("election.run(send_alerts)", snippet("daemon", "lead_once")))
    assert run("election", "transfer", "alerts", "-d", "shared").returncode == 0
    active.wait(code=0)
    assert standby.read().endswith("sends the alerts")


def test_a_daemons_schedule_follows_the_active_host(start):
    changes = {'"0 3 * * *"': "1", '"leader"': '"alerts"', '"running on the active machine"': '"digest", flush=True'}
    schedule = snippet("leader-recipes", "def cleanup", changes) + inline("leader-recipes", "here.start()")
    active, standby = start_daemons(start, PROGRAM.replace("election.run(", f"{schedule}\nelection.run("))
    runs = active.output.count("digest")
    until(lambda: active.output.count("digest") >= runs + 3, "the active host runs the job")
    assert standby.output == ""
    active.terminate()
    until(lambda: "digest" in standby.output, "the new active host runs the job")


def test_the_commands_of_the_example_applications_match_their_files():
    files = (Path("fastapi_app/main.py"), Path("django_app/manage.py"))
    readme = (ROOT / "examples/README.md").read_text(encoding="utf-8")
    for block, path in zip(blocks(readme, "sh"), files, strict=True):
        assert block.strip() in (ROOT / "examples" / path).read_text(encoding="utf-8")
