"""A small application for each protocol, whose startup is slow enough for work that starts too early to run first."""

import asyncio
import os
import signal
import time
from contextlib import asynccontextmanager

import coord.aio
from real.contrib.serving.notes import DATA, note

here = coord.aio.from_env(data_dir=DATA)


def migrate():
    time.sleep(1.5)
    note("step", "migrated")


def lead(leadership):
    note("step", "elected")
    leadership.stopping.wait()
    time.sleep(0.2)
    note("step", "finished")


async def lead_async(leadership):
    note("step", "elected")
    if os.environ.get("SIGTERM_IN_HOOK"):
        signal.raise_signal(signal.SIGTERM)
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0.2)
        note("step", "finished")


def flask():
    from flask import Flask

    from coord.contrib.flask import Coord

    app = Flask(__name__)
    app.before_request(lambda: "0")  # like a login check, it keeps later functions from running
    here.sync.on_leader(lead)
    Coord(here, app)
    migrate()
    return app


def flask_as_asgi():
    from asgiref.wsgi import WsgiToAsgi

    return WsgiToAsgi(flask())


def fastapi():
    from fastapi import APIRouter, FastAPI

    from coord.contrib.asgi import Middleware

    @asynccontextmanager
    async def lifespan(app):
        await asyncio.to_thread(migrate)
        yield
        await here.config.put("closed", True)
        note("step", "closed")

    app = FastAPI()
    app.add_middleware(Middleware, here=here)
    app.include_router(APIRouter(lifespan=lifespan))
    app.get("/")(lambda: 0)
    here.on_leader(lead_async)
    return app


def quart():
    from quart import Quart

    from coord.contrib.asgi import Middleware

    app = Quart(__name__)
    app.before_serving(migrate)
    app.after_serving(lambda: note("step", "closed"))
    app.get("/")(lambda: "0")
    here.on_leader(lead_async)
    return Middleware(app, here)


def __getattr__(name):
    """Provide `flask_app` and so on, for servers that cannot call a factory."""
    if not name.endswith("_app"):
        raise AttributeError(name)
    return globals().setdefault(name, globals()[name.removesuffix("_app")]())


if __name__ == "__main__":  # creates the application before it becomes gunicorn's master
    from gunicorn.app.base import BaseApplication

    class Custom(BaseApplication):
        application = flask()

        def load_config(self):
            self.cfg.set("bind", f"unix:{DATA.with_name('http')}")

        def load(self):
            return self.application

    Custom().run()
