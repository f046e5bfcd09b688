"""The entry point for Daphne and uvicorn, with a router that rejects lifespan events."""

from channels.routing import ProtocolTypeRouter

from coord.contrib.asgi import Middleware
from coord.contrib.django import async_here, get_asgi_application

application = Middleware(ProtocolTypeRouter({"http": get_asgi_application()}), async_here)
