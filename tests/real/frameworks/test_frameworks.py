"""Django and Flask: what is served counts, and what is only imported starts nothing."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

import coord
from frameworks.server import Server, run


def test_django(folder: Path) -> None:
    pytest.importorskip("django")
    assert "no issues" in run("-m", "frameworks.django_app", "check", DATA=str(folder / "data"))
    assert not (folder / "data").exists(), "a command starts nothing"
    with Server(folder, "gunicorn", "frameworks.django_app", "--bind", "unix:{socket}", "--workers", "2") as server:
        _, requests = server.ask_all(2)
        assert server.stop() == 0, server.log()
    with coord.open(data_dir=server.data, registry=None) as here:
        assert here.config["count"] == requests


def test_flask_and_its_reloader(folder: Path) -> None:
    pytest.importorskip("flask")
    with Server(
        folder, "flask", "--app", "frameworks.flask_app", "run", "--debug", "--host", "unix://{socket}"
    ) as server:
        served, requests = server.ask_all(1)
        assert server.process.pid not in served
        with coord.open(data_dir=server.data, registry=None) as here:
            assert here.config["count"] == requests
        # The one that watches the files.
        descriptors = Path(f"/proc/{server.process.pid}/fd").iterdir()
        assert not [each for each in descriptors if str(server.data) in os.readlink(each)]
