"""gevent patches the standard library after coord was imported, as in a worker of `gunicorn --preload`."""

import re
from pathlib import Path

import pytest

import coord
from coord._platform.forks import SETTLE_SECONDS
from support.server import Server, run
from support.waiting import until

_WITHOUT_HELPER = """
import sys
import coord, coord._consensus.storage.disk
from gevent import monkey

monkey.patch_all()
sys.frozen = True  # no helper process can start
with coord.open(data_dir=sys.argv[1], registry=None, timeout=60) as here:
    here.config.put("k", 1, timeout=60)
    print(here.config["k"])
"""


def test_a_member_runs_on_greenlets_if_its_helper_cannot_start(directory: Path) -> None:
    pytest.importorskip("gevent")
    assert run("-c", _WITHOUT_HELPER, str(directory / "data"), forked=False) == "1\n"


def test_no_module_keeps_the_unpatched_queue() -> None:
    """A wait for the original queue would block all greenlets, including the one that fills it."""
    package = Path(coord.__file__).parent
    files = [file for part in package.iterdir() for file in (part.rglob("*.py") if part.is_dir() else [part])]
    sources = {file.name: file.read_text() for file in files if file.suffix == ".py"}
    assert "disk.py" in sources
    assert [name for name, text in sources.items() if re.search(r"^from queue import", text, re.MULTILINE)] == []


APPLICATION = """
import datetime, os, pathlib
import coord, flask
from coord.contrib.flask import Coord

here = coord.from_env(data_dir=os.environ["DATA"])
web = flask.Flask(__name__)
Coord(here, web)

@here.schedule("touch", datetime.timedelta(seconds=1))
def touch():
    pathlib.Path("ran").touch()
"""
SLOW_WORKER = f"""
import time

def post_fork(server, worker):
    time.sleep({2 * SETTLE_SECONDS})
"""


@pytest.mark.parametrize(
    "configuration",
    [SLOW_WORKER, pytest.param("from gevent import monkey; monkey.patch_all()", marks=pytest.mark.slow)],
    ids=["worker is slow to patch", "configuration file patches"],
)
def test_a_preloaded_gevent_worker_runs_its_jobs(directory, configuration):
    pytest.importorskip("gevent")
    (directory / "application.py").write_text(APPLICATION)
    (directory / "gunicorn.conf.py").write_text(configuration)
    command = "gunicorn --preload -k gevent --bind unix:{socket} application:web"
    with Server(directory, *command.split(), cwd=directory) as server:
        until((directory / "ran").exists, "a run")
        assert server.stop() == 0
    assert "Traceback" not in server.log()
