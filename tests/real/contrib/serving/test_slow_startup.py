"""A server that is still running its migration logs no warning about work that no process serves."""

import os
import subprocess
import sys

import pytest

from support.checkout import search_path
from support.slow import slow

SETUP = """
import time
import coord, coord.contrib.asgi, coord.contrib.wsgi
from coord._lifecycle import serving

serving.UNSERVED_SECONDS = serving._CHECK_SECONDS = 0.1
here = coord.from_env(data_dir="data", registry=None)

def migrate():
    here.on_leader(lambda: (yield))
    time.sleep(1)  # before the coordinator has started
    with here.lock("migrate"):
        time.sleep(3)
"""
WSGI = """
coord.contrib.wsgi.serve(here)
migrate()
"""
ASGI = """
from real.contrib.serving.lifespans import run_lifespan

async def app(scope, receive, send):
    await receive()
    migrate()

run_lifespan(coord.contrib.asgi.Middleware(app, here))
"""


@pytest.mark.parametrize("startup", [WSGI, *slow(ASGI)], ids=["wsgi", "asgi"])
def test_a_slow_migration_is_not_unserved_work(tmp_path, startup):
    (tmp_path / "application.py").write_text(SETUP + startup)
    command = [sys.executable, "-c", "import application"]
    variables = os.environ | {"PYTHONPATH": search_path()}
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    assert "declares this work" not in done.stderr
