"""The entry point for uvicorn, and for gunicorn's uvicorn worker."""

from starlette.applications import Starlette

from coord.contrib import asgi
from serving.application import PLUGINS, here

app = Starlette(lifespan=asgi.lifespan(here)) if PLUGINS else asgi.with_lifespan(Starlette(), here)
