"""uWSGI, the real one: it forks its workers from a process that has loaded the application, and Python may not know."""

from __future__ import annotations

from pathlib import Path

import pytest

from frameworks.server import Server

pytest.importorskip("pyuwsgi")


@pytest.mark.parametrize("option", [(), ("--lazy-apps",), ("--py-call-uwsgi-fork-hooks",)])
def test_its_workers_are_one_member(folder: Path, option: tuple[str, ...]) -> None:
    options = ["--master", "--processes", "3", "--enable-threads", "--die-on-term", *option]
    with Server(
        folder, "frameworks.run_uwsgi", "--http-socket", "{socket}", "--module", "frameworks.wsgi", *options
    ) as server:
        _, asked = server.ask_all(3)
        assert server.get()["count"] == asked + 1
        assert server.stop() == 0, server.log()
