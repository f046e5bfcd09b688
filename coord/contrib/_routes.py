"""Checks that no endpoint of an ASGI application was registered without its guard."""

from coord._features.usage import decorator_order
from coord._platform.modules import imported

#: The deepest nesting of middleware and routers that is followed. A proxy can have an endless chain.
_DEPTH_MAX = 20


def check_endpoints(app: object, depth: int = 0) -> None:
    """Raise TypeError for such an endpoint in a Starlette, FastAPI or Quart application, router or middleware."""
    if app is None or depth > _DEPTH_MAX or not (imported("starlette") or imported("quart")):
        return
    if (endpoint := getattr(app, "endpoint", None)) is not None:
        decorator_order.check_unguarded(endpoint)
    elif isinstance(views := getattr(getattr(app, "__self__", app), "view_functions", None), dict):
        for view in views.values():  # Quart's, whose middleware usually wraps the method `asgi_app`
            decorator_order.check_unguarded(view)
    elif isinstance(routes := getattr(app, "routes", None), list):
        # Newer releases of FastAPI keep an included router as a single entry.
        for route in getattr(imported("fastapi.routing"), "iter_route_contexts", iter)(routes):
            check_endpoints(route, depth + 1)
    else:
        check_endpoints(getattr(app, "app", None), depth + 1)
