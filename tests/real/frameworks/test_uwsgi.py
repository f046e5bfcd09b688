"""Real uWSGI, which forks workers from a preloaded application and may not run Python's fork hooks."""

from __future__ import annotations

from pathlib import Path

import pytest

from frameworks.server import Server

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
    options = ["--master", "--processes", "3", "--enable-threads", "--die-on-term", *option]
    with Server(
        directory, "frameworks.run_uwsgi", "--http-socket", "{socket}", "--module", "frameworks.wsgi", *options
    ) as server:
        _, asked = server.ask_all(3)
        assert server.get()["count"] == asked + 1
        assert server.stop() == 0, server.log()
