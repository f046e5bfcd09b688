"""gunicorn's ASGI worker cancels a slow startup of the lifespan, and accepts requests anyway."""

import re
from contextlib import suppress

import pytest

from support.server import Server
from support.server_options import checked
from support.waiting import until

#: The first worker's startup times out immediately. Its cleanup lasts until a request has been answered.
APPLICATION = """
import asyncio, os
from contextlib import asynccontextmanager
from pathlib import Path
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route
import coord, coord.contrib.asgi
from coord._process import boot_errors

boot_errors._DELAY_SECONDS = 0
here = coord.from_env(data_dir=os.environ["DATA"], registry=None)
waiting, answered = asyncio.Event(), asyncio.Event()
is_first = not Path("booted").exists()
Path("booted").touch()
wait_for = asyncio.wait_for

async def time_out(awaitable, timeout):
    asyncio.wait_for = wait_for
    await waiting.wait()
    awaitable.close()
    raise TimeoutError

if is_first:
    asyncio.wait_for = time_out

@asynccontextmanager
async def lifespan(app):
    if is_first:
        try:
            waiting.set()
            await asyncio.Future()
        finally:
            await answered.wait()
    yield

shop = Starlette(routes=[Route("/", lambda request: JSONResponse(os.getpid()))], lifespan=lifespan)
shop.add_middleware(coord.contrib.asgi.Middleware, here=here)

async def app(scope, receive, send):
    async def record(event):
        if "status" in event:
            os.write(1, b"<%d from first: %d>" % (event["status"], is_first))
        await send(event)

    await shop(scope, receive, record)
    answered.set()
"""


def test_a_worker_whose_startup_was_cancelled_refuses_requests_and_is_replaced(directory):
    pytest.importorskip("gunicorn.workers.gasgi")
    pytest.importorskip("starlette")
    (directory / "shop.py").write_text(APPLICATION)
    with Server(directory, *checked("gunicorn --bind unix:{socket} shop:app -k asgi"), cwd=directory) as server:

        def request():
            with suppress(Exception):  # the log has the statuses
                server.get()
            return "<200" in server.log()

        until(request, "a successful request")
        assert set(re.findall(r"<(\d+) from first: (\d)>", server.log())) == {("503", "1"), ("200", "0")}
        assert server.log().count("gunicorn cancelled the startup") == 1
