"""Real uWSGI, which forks workers from a preloaded application and may not run Python's fork hooks."""

from __future__ import annotations

from pathlib import Path

import pytest

from support.server import Server
from support.server_options import UWSGI, checked
from support.waiting import until

pytestmark = pytest.mark.newest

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


@pytest.mark.parametrize("rule", ["open", "from_env"])
def test_a_master_without_fork_hooks_leaves_the_start_to_its_workers_and_rejects_calls(
    directory: Path, rule: str
) -> None:
    with start(directory, rule, "--enable-threads") as server:
        loaded = server.get()
        assert "--py-call-uwsgi-fork-hooks" in loaded["error"]
        assert "--lazy-apps" in loaded["error"]
        assert loaded["threads"] == []
        assert until(lambda: server.get()["leader"], "a worker leads", interval=0.1) != server.process.pid


@pytest.mark.parametrize("option", ["--py-call-uwsgi-fork-hooks", "--lazy-apps"])
def test_each_option_that_the_error_names_allows_calls_while_loading(directory: Path, option: str) -> None:
    with start(directory, "from_env", "--enable-threads", option) as server:
        assert server.get()["error"] == ""
        assert until(lambda: server.get()["leader"], "a worker leads", interval=0.1) != server.process.pid
        assert "keeps running in uWSGI's master" not in server.log()


def test_a_watch_keeps_the_master_connected_and_is_reported(directory: Path) -> None:
    with start(directory, "from_env", "--enable-threads", "--py-call-uwsgi-fork-hooks", WATCH="1") as server:
        until(lambda: server.get()["changes"], "the watch continues in a worker", interval=0.1)
        until(lambda: "keeps running in uWSGI's master" in server.log(), "the warning")
