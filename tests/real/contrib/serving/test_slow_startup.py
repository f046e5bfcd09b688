"""A server that is still running its migration logs no warning about work that no process serves."""

import subprocess
import sys

import pytest

from support.slow import slow

pytestmark = pytest.mark.newest

SETUP = """
import asyncio, time
import coord, coord.contrib.asgi, coord.contrib.wsgi
from coord._process.coordinators import serving

serving.UNSERVED_SECONDS = serving._CHECK_SECONDS = 0.1
here = coord.from_env(data_dir="data", registry=None)

def migrate():
    here.on_leader(lambda: None)
    time.sleep(1)  # before the coordinator has started
    with here.lock("migrate"):
        time.sleep(3)
"""
WSGI = """
coord.contrib.wsgi.serve(here)
migrate()
"""
ASGI = """
async def main():
    class App:
        on_startup = [migrate]

    async with coord.contrib.asgi.lifespan(here)(App):
        pass

asyncio.run(main())
"""


@pytest.mark.parametrize("startup", [WSGI, *slow(ASGI)], ids=["wsgi", "asgi"])
def test_a_slow_migration_is_not_unserved_work(tmp_path, startup):
    (tmp_path / "application.py").write_text(SETUP + startup)
    command = [sys.executable, "-c", "import application"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    assert "declares this work" not in done.stderr
