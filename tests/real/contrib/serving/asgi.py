"""The entry point for ASGI servers."""

from starlette.applications import Starlette

from coord.contrib import asgi
from real.contrib.serving.application import here

app = asgi.Middleware(Starlette(), here)
