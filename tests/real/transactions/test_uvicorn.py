"""The FastAPI example with an AsyncSession, in uvicorn's workers."""

import shutil
import tempfile
from pathlib import Path

import pytest

from real.transactions.async_drivers import url
from support.checkout import ROOT
from support.server import Server
from support.server_options import UVICORN_OPTIONS
from support.waiting import until


@pytest.fixture
def directory():
    """Short enough for the paths of Unix sockets."""
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        yield Path(path)


@pytest.mark.slow
def test_another_worker_finishes_the_commit_of_a_killed_one(postgres, directory):
    shutil.copy(ROOT / "examples/fastapi_orders/main.py", directory)
    postgres.ask("CREATE TABLE orders (id integer PRIMARY KEY); GRANT ALL ON orders TO app", "one")
    command = ["uvicorn", "real.transactions.dying_app:app", "--app-dir", str(directory), "--uds", "{socket}"]
    variables = {"DATABASE_URL": url("asyncpg", postgres.port)}
    with Server(directory, *command, *UVICORN_OPTIONS, "--workers", "2", variables=variables) as server:
        until(lambda: server.log().count("startup complete") == 2, "both workers")
        assert server.get("/place/1") == {"placed": 1}
        assert server.get("/place/2") == "died"
        until(lambda: server.get() == {"orders": [1, 2], "last": 2}, "recovery")
        assert server.get("/place/3") == {"placed": 3}
        assert postgres.prepared() == []
        server.stop()
    assert "other drivers: []" in server.log()
    assert "Traceback" not in server.log()
