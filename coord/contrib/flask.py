"""The plugin for Flask: `Coord(here).init_app(app)`."""

from __future__ import annotations

import multiprocessing
import threading
from collections.abc import Callable
from functools import wraps
from typing import TYPE_CHECKING, Any

from flask import Blueprint, current_app, request

from coord._features.calls.caller import CallerVar, caller_of
from coord._features.usage import decorator_order
from coord._features.work import add_weak_wrapper
from coord._platform import forks
from coord._process import frameworks, server
from coord.contrib._mount import PAGES, REFUSED, Mount, check_authorize, routed, user_in
from coord.contrib._plugin import Handle, restartable
from coord.contrib._wsgi_start import (
    REQUEST_SECONDS,
    on_request,
    serve_after,
    serve_in_forked_workers,
    serve_once_loaded,
)

if TYPE_CHECKING:
    from flask import Flask

#: The name that Granian gives to the process or thread of a worker.
_GRANIAN = "granian-worker"
#: Keeps the latest application's extension alive. Its jobs need it even if the program drops the application.
_LATEST: CallerVar[Coord | None] = CallerVar(lambda: None, per_lifetime=False)


class Coord:
    """A Flask extension that runs the background work of `here` in the server's workers, in an application context.

    A process serves from its first real request on. Under gunicorn, uWSGI, Granian, `flask run` and `app.run()`, it
    serves without a request, once the application has been created. Other programs that create the application, such
    as tests, commands and Celery, do not serve.

    Granian's workers serve a second after the import that added the extension, or 15 s after a factory has added it.
    Other servers, such as waitress, wait for the first request. So does a custom Flask command group that loads the
    application before its `run` command starts.

    Each run has its own application context. An exception in one of the application's teardown functions fails the
    run, because that function may be committing the run's work.

    If `locked`, `leader_only` or `once` is above a view's route, each request of that view raises TypeError.
    """

    def __init__(self, here: Handle, app: Flask | None = None) -> None:
        """Create the extension, and call `init_app` if `app` is set.

        Raises TypeError unless `here` comes from `coord.from_env` or `coord.open`.
        """
        self._caller = caller_of(restartable(here))
        #: The coordinator.
        self.here = here
        if app is not None:
            self.init_app(app)

    def init_app(self, app: Flask) -> None:
        """Register the extension. Background work runs in the context of the latest `app`. Never blocks.

        The coordinator keeps only its latest application alive. If earlier applications have their own `Coord`, their
        contexts surround the latest one until they are garbage-collected. A `wrap_work` wrapper that was added after
        any application always runs in an application context.
        """
        self._app = app
        app.extensions["coord"] = self
        add_weak_wrapper(self._caller, self._app_context)
        _LATEST.set(self._caller, self)
        app.run = self._serving(app.run)
        # Unlike a `before_request` function, this runs even if an earlier one returns a response.
        app.url_value_preprocessor(self._on_request)
        serve_in_forked_workers(self._caller)
        if _is_server():
            serve_once_loaded(self._caller, REQUEST_SECONDS)

    def _app_context(self, work: object) -> Any:
        return self._app.app_context()

    def _serving(self, run: Callable[..., None]) -> Callable[..., None]:
        @wraps(run)
        def serve_and_run(*arguments: Any, **keywords: Any) -> None:
            serve_after(self._caller, [], forks.SETTLE_SECONDS)  # `run` may start a reloader
            run(*arguments, **keywords)

        return serve_and_run

    def _on_request(self, endpoint: object, values: object) -> None:
        decorator_order.check_unguarded(current_app.view_functions.get(endpoint))
        on_request(self._caller, request.environ)


def dashboard(here: Handle, *, authorize: Callable[[Any], str | bool | None], settings: str | None = None) -> Blueprint:
    """Return the admin page: `app.register_blueprint(dashboard(here, authorize=...), url_prefix="/coord")`.

    authorize: as for `coord.contrib.dashboard.wsgi`, but it is called with Flask's request, in the request context. It
        can use the current user of Flask-Login, and abort the request.
    settings: as for `coord.contrib.dashboard.wsgi`.

    Raises TypeError if `here` is not a coordinator, or if `authorize` is not a regular function.
    """
    check_authorize(authorize)
    mount = Mount(here, settings)
    blueprint = Blueprint("coord", __name__)

    def view(page: str = "") -> Any:
        response = REFUSED
        environ = routed(request.environ, request.path, page)
        if user := user_in(authorize(request)):
            # Unlike the stream, `get_data` also works if a hook has read the body.
            response = mount.respond(environ, lambda size: request.get_data(), user)
        return response.body, response.status, response.headers

    def exempt_from_csrf(endpoint: object, values: object) -> None:
        # Flask-WTF would reject the dashboard's own CSRF token. It may be initialized after the blueprint.
        if hasattr(csrf := current_app.extensions.get("csrf"), "exempt"):
            csrf.exempt(view)

    blueprint.url_value_preprocessor(exempt_from_csrf)
    # `Mount` adds the trailing slash. Flask's own redirect is absolute, which fails behind many proxies.
    blueprint.add_url_rule("/", "dashboard", view, strict_slashes=False)
    pages = ", ".join(map(repr, PAGES))
    blueprint.add_url_rule(f"/<any({pages}):page>", "page", view, methods=["GET", "POST"])
    return blueprint


def _is_server() -> bool:
    return (
        server.handles_requests()
        or frameworks.flask_command() == "run"
        or _GRANIAN in (multiprocessing.current_process().name, threading.current_thread().name)
    )
