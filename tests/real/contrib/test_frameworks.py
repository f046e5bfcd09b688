"""Django and Flask: serving requests uses the coordinator, and importing the application starts nothing."""

import os
from pathlib import Path

import pytest

import coord
from support.fork_server import WITH_DJANGO
from support.server import Server, run


@pytest.mark.slow
def test_django(directory: Path) -> None:
    pytest.importorskip("django")
    printed = run("-m", "real.contrib.django_app", "check", forked=WITH_DJANGO, DATA=str(directory / "data"))
    assert "no issues" in printed
    assert not (directory / "data").exists(), "a management command must not start the coordinator"
    with Server(
        directory, "gunicorn", "real.contrib.django_app", "--bind", "unix:{socket}", "--workers", "2"
    ) as server:
        _, requests = server.ask_all(2)
        assert server.stop() == 0, server.log()
    with coord.open(data_dir=server.data, registry=None) as here:
        assert here.config["count"] == requests


def test_flask_and_its_reloader(directory: Path) -> None:
    pytest.importorskip("flask")
    with Server(
        directory, "flask", "--app", "real.contrib.flask_app", "run", "--debug", "--host", "unix://{socket}"
    ) as server:
        served, requests = server.ask_all(1)
        assert server.process.pid not in served
        with coord.open(data_dir=server.data, registry=None) as here:
            assert here.config["count"] == requests
        # The reloader process only watches the source files, so it must not open the data directory.
        descriptors = Path(f"/proc/{server.process.pid}/fd").iterdir()
        assert not [each for each in descriptors if str(server.data) in os.readlink(each)]
