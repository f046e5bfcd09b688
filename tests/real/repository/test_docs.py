"""Run the code blocks in docs/, compare the reference tables with the code, and fail if a page has untested code."""

import argparse
import asyncio
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path
from typing import Any

import pytest

import coord
from coord._consensus.security.permissions import DEFAULT_PERMISSIONS, Permissions
from coord._consensus.wire import frame as frames
from coord._member.clients.connections import SHED
from coord.cli.cluster.settings import add_arguments, settings_of
from coord.cli.commands import build_parser
from coord.cli.main import main
from coord.transports.zeromq import REASONS
from support.pages import PAGES, ROOT, blocks, forked_output, read, run_shell
from support.ports import free_port
from support.server import environment, run
from support.waiting import until

#: The expected output of each page's code blocks, run in order as one program.
PRINTS = {
    "config-map": """\
postgres://10.0.0.5/orders 30 True
['db/pool', 'db/url']
{'min': 2, 'max': 10}
1
put db/url postgres://10.0.0.5/orders
put db/pool {'min': 2, 'max': 10}
""",
    "config-details": "True False\nchanged meanwhile: postgres://10.0.0.6/orders\nidle\n",
    "elections": "",
    "once": "",
    "metrics": "",
    "locks": "reports/nightly\nwriting page 0\nwriting page 1\nwriting page 2\n",
    "lock-details": "",
    "failover": "True\n",
    "health-checks": "",
    "options": "",
    "registers": "worker-1\nworker-1\n1 10\n0 True\n",
    "schedules": "",
    "operating-jobs": "",
    "transactions": "7 ('paid',)\n",
}
#: Pages whose code needs extra setup, and the module that tests each of them.
ELSEWHERE = {
    "daemon": "health/daemon_programs.py",
    "fixed-machines": "contrib/machines.py",
    "frameworks": "repository/deployment_commands.py",
    "etcd": "etcd/test_limits.py",
    "fencing": "fencing/test_guards.py",
    "leader-recipes": "repository/test_leader_recipes.py",
    "testing": "testing/test_plugin.py",
    "tutorial": "repository/test_tutorial.py",
}
#: Pages whose code needs extra setup, and that have their own tests in this module.
HERE = {"asyncio", "entry-points", "integrations", "permissions", "schedule-sets", "security", "shards"}
#: These pages contain signatures and fragments from docstrings. tests/pure/repository/test_manual.py checks them.
GENERATED = {page for page in PAGES if page.startswith("api-")}


@pytest.fixture
def workdir() -> Iterator[Path]:
    """Yield a temporary directory whose path is short enough for Unix sockets."""
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        yield Path(path)


def test_every_page_with_code_is_tested() -> None:
    with_code = {page for page in PAGES if blocks(read(page))}
    assert with_code == PRINTS.keys() | ELSEWHERE.keys() | HERE | GENERATED
    for page, module in ELSEWHERE.items():
        assert f'read("{page}")' in (ROOT / "tests" / "real" / module).read_text(encoding="utf-8")


@pytest.mark.parametrize("page", PRINTS)
def test_the_code_of_a_page_prints_the_expected_output(page: str, workdir: Path) -> None:
    # Pydantic is optional, so its recipe has a separate test.
    code = [block for block in blocks(read(page)) if "from pydantic" not in block]
    if page == "locks":  # contrib/test_django_plugin.py runs the examples that need a project
        code = [block for block in code if "from shop." not in block]
    if page == "operating-jobs":  # test_application_recipes.py runs the mounts, which need an application
        code = [block for block in code if "flags/" not in block and "add_route" not in block]
    if page == "elections":  # test_guide_effects.py runs the async loop, which needs another coordinator
        code = [block for block in code if "async def" not in block]
        code = [block for block in code if "BackgroundScheduler" not in block]  # elections/test_yielding.py runs it
    if page == "config-details":  # its examples continue the guide's first example
        code.insert(0, blocks(read("config-map"))[0].partition("print(")[0])
    # test_outages.py runs the programs that wait forever as printed.
    ending = "here.wait(1); here.stop()" if page in ("schedules", "operating-jobs") else "here.start()"
    assert forked_output("\n".join(code).replace("here.wait()", ending), workdir) == PRINTS[page]


# ---------------------------------------------------------------------------------------------------------------------
# elections.md


def test_the_leader_loops_run(workdir: Path) -> None:
    first, second, *_ = blocks(read("elections").replace("here.wait()", "here.start()"))
    wait = """
for key in "poller", "refunds/poller":
    with here.config.watch(key) as events:
        print(next(events).value == here.name)
here.stop()
"""
    assert forked_output(first + second + wait, workdir) == "True\nTrue\n"


# ---------------------------------------------------------------------------------------------------------------------
# schedule-sets.md and shards.md

#: Lets the first block poll once.
POLL_ONCE = """
polled.wait(60)
shards.close()
print(polled.is_set())
"""
#: Continues the last block until it has written a checkpoint.
AWAIT_CHECKPOINT = """
with here.config.watch("offsets/", initial=True) as events:
    print(next(iter(events)).value > 0)
here.stop()
"""


def test_a_set_is_reconciled_with_a_table(workdir: Path) -> None:
    table = """
from types import SimpleNamespace
rows = {"1": SimpleNamespace(when="@daily", zone="UTC"), "2": SimpleNamespace(when="often", zone="UTC")}
load_active_row = rows.get
active_ids = rows.keys
logging.disable()
reconcile()
print(list(report.items()))
here.stop()
"""
    assert forked_output("\n".join(blocks(read("schedule-sets"))) + table, workdir).endswith("+00:00\n['1']\n")


def test_the_code_for_shards(workdir: Path) -> None:
    first, checkpoint = blocks(read("shards").replace("here.wait()", "here.start()"))
    polling = "import threading\npolled = threading.Event()\n" + first.replace("print(", "polled.set(), (") + POLL_ONCE
    printed = forked_output(polling + checkpoint + AWAIT_CHECKPOINT, workdir)
    assert printed == "True\nTrue\n"


# ---------------------------------------------------------------------------------------------------------------------
# asyncio.md

#: Runs the lifespan twice, on different event loops. With WebSockets, uvicorn may load wsproto, and warn about it.
SERVE = """
{code}
import signal
from uvicorn import Config
from uvicorn.lifespan.on import LifespanOn
signal.signal(signal.SIGTERM, signal.default_int_handler)
async def serve():
    server = LifespanOn(Config(app, ws="none", log_config=None))
    await server.startup()
    async with here.config.watch("sweeper") as events:
        async for event in events:
            if event.value == here.name:
                break
        print(await charge("ada"))
    await server.shutdown()
asyncio.run(serve())
asyncio.run(serve())
"""


#: Resigns during a blocking step, while another candidate waits.
HAND_OVER = """
import asyncio, threading
import coord.aio
here = coord.aio.from_env(data_dir="shared")
started = threading.Event()
may_end = threading.Event()
def fetch_mail():
    started.set()
    may_end.wait()
    print("fetched")
{code}
async def main():
    async with here:
        await asyncio.to_thread(started.wait)
        transfer = asyncio.create_task(election.resign())
        asyncio.get_running_loop().call_later(1, may_end.set)
        async with here.election("leader").lead():
            print("succeeded")
        await transfer
election.volunteer()
asyncio.run(main())
"""


def test_blocking_work_ends_before_the_handover(workdir: Path) -> None:
    (code,) = (block for block in blocks(read("asyncio")) if "def poll_mailbox" in block)
    code = code.replace("@here.on_leader", "@(election := here.election('leader')).on_elected")
    assert forked_output(HAND_OVER.format(code=code), workdir).endswith("fetched\nsucceeded\n")


#: Stops during a step.
LAST_STEP = """
import asyncio
import coord.aio
here = coord.aio.from_env(data_dir="shared")
started = asyncio.Event()
async def send_next_batch():
    started.set()
    await asyncio.sleep(0.2)
    print("sent")
{code}
async def main():
    async with here:
        await started.wait()
asyncio.run(main())
"""


def test_a_leader_finishes_its_step(workdir: Path) -> None:
    (code,) = (block for block in blocks(read("asyncio")) if "cancel_after" in block)
    assert forked_output(LAST_STEP.format(code=code), workdir).startswith("sent\n")


@pytest.mark.parametrize("on_windows", [False, True])
def test_a_signal_inside_a_hook_lets_its_cleanup_finish(on_windows: bool, workdir: Path) -> None:
    page = read("asyncio")
    code = blocks(page)[-1].replace("await asyncio.Event()", "signal.raise_signal(15); await asyncio.Event()")
    if on_windows:
        (call,) = re.findall(r"let the handler call `(.+?)`", page)
        handler = f"loop = asyncio.get_running_loop(); signal.signal(15, lambda *_: {call})"
        code = re.sub(r"asyncio.+add_signal_handler.+", handler, code)
    check = """
with coord.from_env(data_dir="shared") as again:
    print(again.config.get("checkpoint", linearizable=True))
"""
    assert forked_output(code + check, workdir) == "42\n"


def test_the_code_for_asyncio(workdir: Path) -> None:
    lifespan = blocks(read("asyncio"))[0]
    assert (
        forked_output(SERVE.format(code=lifespan.replace("/var/lib/app/coord", str(workdir / "d"))), workdir)
        == "1\n2\n"
    )


# ---------------------------------------------------------------------------------------------------------------------
# entry-points.md


def test_the_client_is_accepted(workdir: Path) -> None:
    """The constructor validates the settings. Nothing is started, because the ports are only examples."""
    (client,) = blocks(read("entry-points"))
    made = client.replace("coord.connect(", "coord.Client(")
    assert forked_output(f"import coord\n{made}print(client)", workdir) == "coord.Client('worker-17', group='orders')\n"


# ---------------------------------------------------------------------------------------------------------------------
# integrations.md

#: A server that loads its application, and then forks.
FORKING = """
import os
from coordination import here
for _ in range(3):
    if os.fork() == 0:
        here.config.update("served", lambda served: served + 1, default=0)
        here.stop()
        os._exit(0)
codes = [os.waitstatus_to_exitcode(os.wait()[1]) for _ in range(3)]
print(codes, here.config["served"])
here.stop()
"""
#: Each process records its own runs under this key.
OWN = "cleaned/{os.getpid()}"


@pytest.fixture
def examples(workdir: Path) -> list[str]:
    """Return the code blocks of integrations.md, and save the first, which the others import, in `workdir`."""
    # test_deployment_guide.py and the modules test_*_recipes.py run these blocks.
    elsewhere = r"def create_app|migrate|aiohttp|tornado|django\.tasks|sentry_sdk\.monitor"
    found = [block for block in blocks(read("integrations")) if not re.search(elsewhere, block)]
    (workdir / "coordination.py").write_text(found[0].replace("/var/lib/app/coord", str(workdir / "data")))
    return found


def test_the_module_of_a_server_that_forks(workdir: Path, examples: list[str]) -> None:
    (workdir / "main.py").write_text(FORKING)
    assert run("main.py", directory=workdir) == "[0, 0, 0] 3\n"
    assert not [name for name in os.listdir(workdir / "data") if "attach" in name]


#: Prints the tags of the event that a failing job causes. Nothing is sent.
FAILING = """
import queue, sentry_sdk
events = queue.Queue()
class Transport(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            events.put(event)
{code}
here.schedule("report", 1)(lambda: 1 / 0)
with here:
    print(events.get(timeout=60)["tags"])
"""


def test_sentry_gets_the_name_of_the_job(workdir: Path, examples: list[str]) -> None:
    pytest.importorskip("sentry_sdk")
    local = 'init("http://key@127.0.0.1:1/1", transport=Transport, auto_enabling_integrations=False, '
    (workdir / "main.py").write_text(FAILING.format(code=examples[1].replace("init(", local)))
    assert run("main.py", directory=workdir) == "{'schedule': 'report'}\n"


#: An application that keeps APScheduler as its timer.
APSCHEDULER = """
from datetime import datetime, timezone
from apscheduler.schedulers.background import BackgroundScheduler
from coordination import here

@here.once("report", key=lambda: f"{datetime.now(timezone.utc):%Y-%m-%d}")
def send_report(key):
    here.config["reports/last"] = key

scheduler = BackgroundScheduler()
scheduler.add_job(send_report, "interval", minutes=1, next_run_time=datetime.now())
scheduler.start()
"""


@pytest.mark.slow
def test_many_schedulers_run_a_job_once_per_period(workdir: Path, examples: list[str]) -> None:
    pytest.importorskip("apscheduler")
    code = APSCHEDULER.replace("%Y-%m-%d", "%H:%M:%S").replace("minutes=1", "seconds=0.2")
    code = code.replace('here.config["reports/last"] = key', 'print("sent", key, flush=True)')
    assert "seconds=0.2" in code and "print" in code and "%S" in code
    (workdir / "jobs.py").write_text(f"import threading\n{code}\nthreading.Event().wait()\n")
    printed = workdir / "printed"
    with printed.open("w") as stream:
        schedulers = [
            subprocess.Popen([sys.executable, "jobs.py"], cwd=workdir, env=environment(), stdout=stream)
            for _ in range(3)
        ]
        try:
            until(lambda: len(printed.read_text().splitlines()) >= 4, "four periods")
        finally:
            for each in schedulers:
                each.kill()
                each.wait()
    lines = printed.read_text().splitlines()
    assert len(set(lines)) == len(lines), lines


@pytest.mark.slow
def test_a_job_runs_in_one_of_many_schedulers(workdir: Path, examples: list[str]) -> None:
    pytest.importorskip("apscheduler")
    job = f"""@here.leader_only("jobs")
def send_report():
    here.config.update(f"{OWN}", lambda times: times + 1, default=0)"""
    code = re.sub(r"@here\.once.*= key", job, APSCHEDULER, flags=re.DOTALL).replace("minutes=1", "seconds=0.1")
    assert OWN in code and "seconds=0.1" in code
    (workdir / "jobs.py").write_text(f"import os, threading\n{code}\nthreading.Event().wait()\n")
    schedulers = [subprocess.Popen([sys.executable, "jobs.py"], cwd=workdir, env=environment()) for _ in range(3)]
    try:
        with coord.open(data_dir=workdir / "data", registry=None) as here:
            jobs = here.config
            until(lambda: any(times >= 5 for times in jobs.values("cleaned/")), "one scheduler runs the job")
            ((first, _),) = jobs.items("cleaned/")
            leader = int(first.removeprefix("cleaned/"))
            assert leader in [each.pid for each in schedulers]
            os.kill(leader, signal.SIGKILL)
            until(lambda: len(jobs.items("cleaned/")) == 2, "another scheduler runs the job")
            done = jobs[first]
            (second,) = [key for key in jobs.keys("cleaned/") if key != first]
            before = jobs[second]
            until(lambda: jobs[second] >= before + 5, "the new leader keeps running the job")
            assert jobs[first] == done and len(jobs.items("cleaned/")) == 2
    finally:
        for each in schedulers:
            each.kill()
            each.wait()


def test_the_celery_scheduler_has_the_documented_path(examples: list[str]) -> None:
    assert 'app.conf.coordinator = "coordination:here"' in examples[2]
    assert "-S coord.contrib.celery.LeaderScheduler" in examples[2]
    pytest.importorskip("celery")
    from coord.contrib.celery import LeaderScheduler

    assert LeaderScheduler.__module__ == "coord.contrib.celery"


def test_the_errors_of_an_outage_are_os_errors() -> None:
    assert issubclass(coord.Unavailable, OSError) and issubclass(coord.OutcomeUnknown, OSError)


@pytest.mark.slow
def test_the_fixture_for_many_processes(workdir: Path, examples: list[str]) -> None:
    pytest.importorskip("xdist")
    assert len(examples) == 4
    made = examples[3].replace(
        "def make_database():\n", "def make_database():\n    print('', file=open('made', 'a'))\n"
    )
    assert made != examples[3]
    (workdir / "conftest.py").write_text(made)
    tests = [
        f"def test_{number}(database):\n    assert database == 'postgres://localhost/test'\n" for number in range(8)
    ]
    (workdir / "test_it.py").write_text("\n".join(tests))
    # Other plugins would only slow down the start of each of the three processes.
    arguments = ("-m", "pytest", "-p", "xdist.plugin", "-n", "2", "-p", "no:cacheprovider")
    assert "8 passed" in run(*arguments, directory=workdir, forked=False, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert (workdir / "made").read_text() == "\n"


# ---------------------------------------------------------------------------------------------------------------------
# health-checks.md and troubleshooting.md


def test_the_mounted_endpoints_and_the_first_commands_describe_the_application(
    workdir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    httpx = pytest.importorskip("httpx")
    starlette = pytest.importorskip("starlette.applications")
    monkeypatch.chdir(workdir)
    found: dict[str, Any] = {}
    exec(blocks(read("health-checks"))[0], found)
    app = starlette.Starlette()
    app.mount("/status", found["asgi_app"])

    async def get_async(path: str) -> Any:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as web:
            return await web.get(f"http://shop.test/status{path}")

    def statuses(path: str) -> set[int]:
        with httpx.Client(transport=httpx.WSGITransport(found["wsgi_app"])) as web:
            return {web.get(f"http://shop.test{path}").status_code, asyncio.run(get_async(path)).status_code}

    assert (statuses("/livez"), statuses("/readyz")) == ({200}, {503})
    with found["here"] as here:
        here.once("report", key="monday")(lambda: None)()
        assert statuses("/elected/NAME") == {503}
        with here.election("NAME").lead():
            paths = re.findall(r"^\| `(/[\w/]*)` \|", read("health-checks"), re.MULTILINE)
            until(lambda: [statuses(path) for path in paths] == [{200}] * 6, "every path of the table passes")
        # The doctor's verdict depends on the machine's load.
        commands = blocks(read("troubleshooting"), "sh")[0].replace("  # checks", " || test $? = 1  # checks")
        printed = run_shell(commands, workdir)
    assert "quorum yes" in printed and "directory" in printed
    assert re.search(r"^report ", printed, re.MULTILINE)


# ---------------------------------------------------------------------------------------------------------------------
# security.md and permissions.md


def test_keys_are_made_and_used_as_written(
    workdir: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The example of permissions.md only loads the keys, and starts nothing."""
    monkeypatch.chdir(workdir)
    text = read("security")
    assert "coord keygen orders.key" in text
    public = {}
    for name in ("orders", "a", "b", "c", "worker", "operator"):
        assert main(["keygen", f"{name}.key"]) == 0
        public[name] = capsys.readouterr().out.strip()
    (one,) = blocks(text)
    (each,) = blocks(read("permissions"))
    found: dict[str, object] = {"coord": coord}
    address = f"tcp://127.0.0.1:{free_port()}"
    monkeypatch.setenv("COORD_BIND", address)
    exec(compile(one, "docs/operations/security.md", "exec"), found)
    monkeypatch.delenv("COORD_BIND")
    with found["here"] as here:
        here.config["mode"] = "secret"
        with coord.connect(address, keys=coord.Keys.load("orders.key")) as client:
            assert client.config["mode"] == "secret"
        with pytest.raises(coord.CoordError):
            coord.connect(address, keys=coord.Keys.load("worker.key"), timeout=0.5)
        with coord.from_env(data_dir="shared", registry=None) as keyless:
            assert keyless.config["mode"] == "secret", "a process on the member's machine needs no key"
    (listed,) = blocks(read("permissions"), "text")
    lines = [re.sub(r"\S+…", public[re.split(r"[\s-]+", line)[1]], line) for line in listed.splitlines()[1:]]
    (workdir / "allowed").write_text("\n".join(lines))
    exec(compile(each, "docs/advanced/permissions.md", "exec"), found)
    keys = found["keys"]
    assert isinstance(keys, coord.Keys)
    assert [keys.of_member(name) for name in "abc"] == [[bytes.fromhex(public[name])] for name in "abc"]
    worker = bytes.fromhex(public["worker"])
    assert keys.may_speak_as(worker, "worker-7~1")
    assert keys.rights(worker, "worker-7~1") == Permissions(("config/",), ("jobs/",), ("jobs/",), False)
    assert keys.rights(bytes.fromhex(public["operator"]), "operator~1") == DEFAULT_PERMISSIONS._replace(admin=True)


def test_the_reasons_for_refusals_are_counted() -> None:
    text = read("design")
    known = {"T": REASONS, "M": frames.REASONS, "C": SHED}
    named = re.findall(r"\b([TMC]) `(\w+)`", text)
    assert {("T", "unknown_key"), ("T", "forged")} <= set(named)
    assert [(metric, reason) for metric, reason in named if reason not in known[metric]] == []


# ---------------------------------------------------------------------------------------------------------------------
# errors.md


def test_every_error_has_a_documented_remedy() -> None:
    """The page gives the remedy of each base class, and links to each exception's own docstring."""
    names = []
    for base, links in re.findall(r"^\| `(\w+)` \| [^|]+ \| ([^|]+) \|$", read("errors"), re.MULTILINE):
        names.append(base)
        for name, anchor in re.findall(r"\[`(\w+)`\]\(api-exceptions\.md#coord(\w+)\)", links):
            assert anchor == name.lower()
            assert issubclass(getattr(coord, name), getattr(coord, base)), name
            assert getattr(coord, name).__doc__, name
            names.append(name)
    exceptions = read("api-exceptions").partition("\n## Exceptions\n")[2].partition("\n## ")[0]
    assert sorted(["CoordError", *names]) == sorted(re.findall(r"^### `coord\.(\w+)`$", exceptions, re.MULTILINE))
    assert all(issubclass(getattr(coord, name), coord.CoordError) for name in names)


# ---------------------------------------------------------------------------------------------------------------------
# options.md


def test_every_option_is_described() -> None:
    """The generator skips a field that has no comment."""
    text = read("options")
    assert re.findall(r"^\| `(\w+)` \|", text, re.MULTILINE) == [field.name for field in fields(coord.Options)]
    assert "| `max_value_bytes` | 64 KiB | 1 to 1 MiB | The maximum size" in text


# ---------------------------------------------------------------------------------------------------------------------
# config-map.md and config-details.md


def test_a_pydantic_model_is_stored_and_read_back() -> None:
    pytest.importorskip("pydantic")
    (recipe,) = [block for block in blocks(read("config-details")) if "from pydantic" in block]
    with coord.Node() as node:
        found: dict[str, Any] = {"config": node.config}
        exec(compile(recipe, "docs/reference/config-details.md", "exec", dont_inherit=True), found)
        assert (found["limit"].requests, found["limit"].window.total_seconds()) == (100, 60)
        with pytest.raises(coord.UnstorableValue, match="window"):
            node.config["limits/api"] = found["limit"].model_dump()


# ---------------------------------------------------------------------------------------------------------------------
# The commands and files that other pages mention.


@pytest.fixture(scope="module")
def parser() -> argparse.ArgumentParser:
    return build_parser()


@pytest.mark.parametrize("page", PAGES)
def test_documented_commands_parse(page: str, parser: argparse.ArgumentParser) -> None:
    for block in blocks(read(page), "sh"):
        for line in block.replace("\\\n", " ").splitlines():
            if line.startswith("coord "):
                words = shlex.split(re.split(" [>&|]", line)[0], comments=True)[1:]
                parser.parse_args(words)


def without_requirements(parser: argparse.ArgumentParser) -> argparse.ArgumentParser:
    """Make every argument optional, because a sentence may name only a command or one of its flags."""
    for group in parser._mutually_exclusive_groups:
        group.required = False
    for action in parser._actions:
        action.required = False
        if isinstance(action, argparse._SubParsersAction):
            for command in action.choices.values():
                without_requirements(command)
    return parser


def test_inline_and_wrapped_commands_parse(capsys: pytest.CaptureFixture[str]) -> None:
    """Covers the commands in sentences, and those that follow `sudo`, `kubectl exec` or `manage.py`."""
    parser = without_requirements(build_parser())
    commands = {}
    for page, path in PAGES.items():
        if path.parent.name in ("guides", "operations"):
            text = read(page)
            prose = re.sub(r"(?s)```.*?```", "", text)
            lines = "".join(re.findall(r"(?s)```sh\n(.*?)```", text)).replace("\\\n", " ").splitlines()
            for code in re.findall(r"`([^`]+)`", prose) + lines:
                for command in re.findall(r"(?:^ *|/bin/|-- |manage\.py |\$\()coord ([^|&>)#]+)", code):
                    commands[command] = page
    assert len(commands) > 80
    rejected = []
    for command, page in commands.items():
        try:
            parser.parse_args(shlex.split(command))
        except SystemExit as exited:
            if exited.code == 0:  # the command has printed its help
                continue
            error = capsys.readouterr().err.splitlines()[-1]
            if not error.endswith(f"{command.split()[-1]}: expected one argument"):  # a sentence may omit the value
                rejected.append(f"{page}: coord {command}: {error}")
    assert rejected == []


def test_the_documented_config_file_is_valid(workdir: Path) -> None:
    (text,) = blocks(read("cli"), "toml")
    (workdir / "member.toml").write_text(text)
    parser = argparse.ArgumentParser()
    add_arguments(parser)
    found = settings_of(parser.parse_args(["--config", str(workdir / "member.toml"), "--group", "flag"]), {})
    assert (found.name, found.group, found.options.election_timeout) == ("a", "flag", (1.0, 2.0))


def test_every_file_of_a_data_directory_is_explained(workdir: Path) -> None:
    section = read("storage").partition("## Contents of a data directory")[2].partition("\n## ")[0]
    told = {name.rstrip("…") for row in re.findall(r"^\| (`.+?) \|", section, re.MULTILINE) for name in row.split("`")}
    with coord.open(data_dir=workdir / "d", registry=None, options=coord.Options(snapshot_entries=1)) as here:
        for number in range(5):
            here.config["k"] = number
        until(lambda: any("snapshot-" in name for name in os.listdir(workdir / "d")), "a snapshot is made")
        found = [name.removesuffix(".lock") for name in os.listdir(workdir / "d")]
    names = {re.sub(r"^(wal-|snapshot-|alive-).*", r"\1", name) for name in found}
    assert {"identity", "attach.sock", "snapshot-"} <= names <= told
