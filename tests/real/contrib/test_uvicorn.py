"""Real uvicorn, with several workers that share a member through `coord.aio`."""

from pathlib import Path

import pytest

import coord
from support.server import Server
from support.server_options import UVICORN

pytest.importorskip("uvicorn")


@pytest.mark.slow
def test_workers_share_one_member(directory: Path) -> None:
    with Server(directory, *UVICORN.split(), "real.contrib.asgi:application", "--workers", "3") as server:
        _, requests = server.ask_all(3)
        server.stop()
        assert "Traceback" not in server.log()
    with coord.open(data_dir=server.data, registry=None) as here:
        assert here.config["count"] == requests
        assert not here.lock("one at a time").describe().holders
