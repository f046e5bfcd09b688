"""Real uWSGI, which forks workers from a preloaded application and may not run Python's fork hooks."""

import os
import re
import shlex
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from coord._process import uwsgi
from real.contrib.serving.setups import during_a_run, events, prepare, roles
from support.server import Server
from support.server_options import STOP_HOOK, UWSGI, checked, printed
from support.slow import slow
from support.waiting import MAX_WAIT, until

pytest.importorskip("pyuwsgi")


@pytest.mark.parametrize(
    "option",
    [
        (),
        pytest.param(("--lazy-apps",), marks=pytest.mark.slow),
        pytest.param(("--py-call-uwsgi-fork-hooks",), marks=pytest.mark.slow),
    ],
)
def test_workers_share_one_member(directory: Path, option: tuple[str, ...]) -> None:
    with Server(directory, *checked(f"{UWSGI} --processes 3 --module real.contrib.wsgi"), *option) as server:
        _, asked = server.ask_all(3)
        assert server.get()["count"] == asked + 1
        assert server.stop() == 0, server.log()


def start(directory: Path, rule: str, *options: str, **variables: str) -> Server:
    command = ["real.contrib.run_uwsgi", "--http-socket", "{socket}", "--module", "real.contrib.uwsgi_startup"]
    return Server(directory, *command, "--master", "--processes", "2", *options, variables={"RULE": rule, **variables})


@pytest.mark.parametrize("rule", [*slow("open"), "from_env"])
def test_a_master_without_fork_hooks_leaves_the_start_to_its_workers_and_rejects_calls(
    directory: Path, rule: str
) -> None:
    with start(directory, rule, "--enable-threads") as server:
        loaded = server.get()
        assert "--py-call-uwsgi-fork-hooks" in loaded["error"]
        assert "--lazy-apps" in loaded["error"]
        assert loaded["threads"] == []
        assert until(lambda: server.get()["leader"], "a worker leads", interval=0.1) != server.process.pid


@pytest.mark.parametrize("option", [*slow("--py-call-uwsgi-fork-hooks"), "--lazy-apps"])
def test_each_option_that_the_error_names_allows_calls_while_loading(directory: Path, option: str) -> None:
    with start(directory, "from_env", "--enable-threads", option) as server:
        assert server.get()["error"] == ""
        assert until(lambda: server.get()["leader"], "a worker leads", interval=0.1) != server.process.pid
        assert "keeps running in uWSGI's master" not in server.log()


def test_a_watch_keeps_the_master_connected_and_is_reported(directory: Path) -> None:
    with start(directory, "from_env", "--enable-threads", "--py-call-uwsgi-fork-hooks", WATCH="1") as server:
        until(lambda: server.get()["changes"], "the watch continues in a worker", interval=0.1)
        until(lambda: "keeps running in uWSGI's master" in server.log(), "the warning")


BARE = "--master --enable-threads --need-app"
#: The manual's options for a supervisor that signals all processes.
FOR_ALL_PROCESSES = printed("integrations", "uwsgi", having="--exit-on-reload")
WARNING = "uWSGI has no option for a graceful stop"


@contextmanager
def serving(directory: Path, options: str, module: str = "real.contrib.serving.web") -> Iterator[Server]:
    """Run an application that has a job, a leader hook and a shard function."""
    command = f"real.contrib.run_uwsgi --http-socket {{socket}} --module {module}:wsgi {options}"
    variables = prepare("uwsgi", "from_env", directory, None, None)
    with Server(directory, *shlex.split(command), variables=variables, cwd=directory) as server:
        until(lambda: events(server, "ended"), "the job has run")
        yield server


def threads_that_take_sighup(pid: int) -> set[int]:
    found = set()
    for task in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # the thread has ended
            (blocked,) = re.findall(r"SigBlk:\s*(\w+)", (task / "status").read_text())
            if not int(blocked, 16) & 1 << (signal.SIGHUP - 1):
                found.add(int(task.name))
    return found


@pytest.mark.parametrize("options", ["", pytest.param("--threads 2", marks=pytest.mark.slow)])
def test_a_busy_worker_finishes_its_request_and_its_job_if_all_processes_are_signalled(
    directory: Path, options: str
) -> None:
    def terminate(worker: int) -> None:
        (directory / "busy").touch()
        response = pool.submit(server.get)
        until(lambda: events(server, "request"), "the worker handles the request")
        os.killpg(server.process.pid, signal.SIGTERM)
        until(lambda: "Gracefully killing worker" in server.log(), "the worker has the master's signal")
        (directory / "busy").unlink()
        assert response.result() == 0
        until(lambda: not roles(server), "the worker starts to shut down")

    with ThreadPoolExecutor() as pool, serving(directory, f"{FOR_ALL_PROCESSES} {options}") as server:
        during_a_run(server, terminate)
        assert server.process.wait(MAX_WAIT) == 0
        assert events(server, "ended") == events(server, "began")
        assert WARNING not in server.log()


@pytest.mark.slow
def test_an_idle_worker_finishes_its_job_if_all_processes_are_signalled(directory: Path) -> None:
    def terminate(worker: int) -> None:
        until(lambda: threads_that_take_sighup(worker) == {worker}, "only the main thread can receive SIGHUP")
        os.killpg(server.process.pid, signal.SIGTERM)
        until(lambda: not roles(server), "the worker starts to shut down")

    with serving(directory, FOR_ALL_PROCESSES) as server:
        during_a_run(server, terminate)
        assert server.process.wait(MAX_WAIT) == 0
        assert events(server, "ended") == events(server, "began")


@pytest.mark.slow
def test_the_master_kills_a_worker_that_is_stuck_in_a_request(directory: Path) -> None:
    with ThreadPoolExecutor() as pool, serving(directory, f"{FOR_ALL_PROCESSES} --worker-reload-mercy 1") as server:
        (directory / "busy").touch()
        pool.submit(server.get)
        until(lambda: events(server, "request"), "the worker handles the request")
        assert server.stop() == 0
        assert "NO MERCY" in server.log()


#: Sets its own `uwsgi.atexit` after coord's start. That function calls the previous one, and then uses the coordinator.
OWN_EXIT = """
import atexit, uwsgi
from real.contrib.serving.application import here, note
from real.contrib.serving.web import wsgi

def close():
    previous()
    here.config["closed"] = True
    note("closed")

here.config["loaded"] = True
previous, uwsgi.atexit = getattr(uwsgi, "atexit", bool), close
atexit.register(lambda: note("handler", here.config["loaded"]))
"""
GEVENT = "--gevent 20 --gevent-early-monkey-patch"


@pytest.mark.parametrize(
    ("options", "is_busy"), [("--skip-atexit-teardown", False), *slow((GEVENT, True), (GEVENT, False), ("", False))]
)
def test_work_finishes_if_uwsgi_skips_the_exit_of_python(directory: Path, options: str, is_busy: bool) -> None:
    def terminate(worker: int) -> None:
        if is_busy:
            (directory / "busy").touch()
            response = pool.submit(server.get)
            until(lambda: events(server, "request"), "the worker handles the request")
        server.process.terminate()
        if is_busy:
            until(lambda: "Gracefully killing worker" in server.log(), "the worker has the master's signal")
            (directory / "busy").unlink()
            assert response.result() == 0
        until(lambda: not roles(server) or server.process.poll() is not None, "the worker starts to shut down")
        assert not roles(server), server.log()

    if "gevent" in options:
        pytest.importorskip("gevent")
    (directory / "shop.py").write_text(OWN_EXIT)
    recommended = printed("integrations", "uwsgi", having=STOP_HOOK)
    with ThreadPoolExecutor() as pool, serving(directory, f"{recommended} {options}", "shop") as server:
        await_periodic_tasks(server)
        during_a_run(server, terminate)
        assert server.process.wait(MAX_WAIT) == 0
        assert events(server, "ended") == events(server, "began")
        assert events(server, "closed")
        assert bool(events(server, "handler")) == (not options)
        assert "Traceback" not in server.log()


@pytest.mark.parametrize("has_greenlets", [False, True])
def test_a_start_blocks_sighup_unless_greenlets_share_its_thread(monkeypatch, has_greenlets) -> None:
    monkeypatch.setattr(uwsgi, "is_worker", lambda: True)
    monkeypatch.setattr(uwsgi, "is_gevent_patched", lambda: has_greenlets)
    with uwsgi.starting_coordinator():
        assert (signal.SIGHUP in signal.pthread_sigmask(signal.SIG_BLOCK, [])) is not has_greenlets


def await_periodic_tasks(server: Server) -> None:
    runs = len(events(server, "ended"))
    until(lambda: len(events(server, "ended")) >= runs + 2, "the job has run twice more")


@pytest.mark.parametrize(
    "options",
    [
        f"{BARE} --processes 2",
        pytest.param("--enable-threads --die-on-term", marks=pytest.mark.slow),
        pytest.param(f"{BARE} --exit-on-reload", marks=pytest.mark.slow),
    ],
)
def test_one_worker_warns_about_a_missing_stop_hook(directory: Path, options: str) -> None:
    with serving(directory, options) as server:
        until(lambda: WARNING in server.log(), "the warning")
        await_periodic_tasks(server)
        (warning,) = re.findall(f"{WARNING}.*", server.log())
        (advice,) = re.findall("Pass (.*) to uWSGI", warning)
        assert set(shlex.split(advice)) <= set(shlex.split(UWSGI))


@pytest.mark.parametrize(
    "options",
    [
        pytest.param(printed("integrations", "uwsgi", having=STOP_HOOK), id="manual"),
        *(
            pytest.param(f"{BARE} {option}", marks=pytest.mark.slow, id=option)
            for option in ("--ini stop.ini", "--master-fifo fifo")
        ),
    ],
)
def test_no_warning_with_a_graceful_way_to_stop(directory: Path, options: str) -> None:
    hooks = ("print:started", "unix_signal:3 gracefully_kill_them_all")
    (directory / "stop.ini").write_text("[uwsgi]\n" + "".join(f"hook-master-start = {hook}\n" for hook in hooks))
    with serving(directory, options) as server:
        await_periodic_tasks(server)
        assert WARNING not in server.log()


@pytest.mark.slow
def test_no_warning_in_a_vassal(directory: Path) -> None:
    launcher = directory / "uwsgi"
    launcher.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m real.contrib.run_uwsgi "$@"\n')
    launcher.chmod(0o755)
    (directory / "shop.ini").write_text(
        "[uwsgi]\nmaster = 1\nenable-threads = 1\nhttp-socket = %dhttp\nmodule = real.contrib.serving.web:wsgi\n"
    )
    command = ("real.contrib.run_uwsgi", "--emperor", str(directory / "shop.ini"), "--binary-path", str(launcher))
    with Server(directory, *command, variables=prepare("uwsgi", "from_env", directory, None, None)) as server:
        await_periodic_tasks(server)
        await_periodic_tasks(server)
        assert WARNING not in server.log()
        server.stop(signal.SIGINT)
