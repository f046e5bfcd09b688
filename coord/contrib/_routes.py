"""Reports the endpoints of an ASGI application, so that a decorator in the wrong place is noticed."""

from __future__ import annotations

from coord._features.usage import misuse
from coord._platform.modules import imported

#: The deepest nesting of middleware and routers that is followed. A proxy can have an endless chain.
_DEPTH_MAX = 20


def record_endpoints(app: object, depth: int = 0) -> None:
    """Record the endpoints of a Starlette or FastAPI application, router, route or middleware."""
    if app is None or depth > _DEPTH_MAX or imported("starlette") is None:
        return
    if (endpoint := getattr(app, "endpoint", None)) is not None:
        misuse.record_registered(endpoint)
    elif isinstance(routes := getattr(app, "routes", None), list):
        # Newer releases of FastAPI keep an included router as a single entry.
        for route in getattr(imported("fastapi.routing"), "iter_route_contexts", iter)(routes):
            record_endpoints(route, depth + 1)
    else:
        record_endpoints(getattr(app, "app", None), depth + 1)
