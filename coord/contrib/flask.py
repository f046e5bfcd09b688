"""The plugin for Flask: `Coord(here).init_app(app)`."""

from __future__ import annotations

import multiprocessing
import os
import threading
from collections.abc import Callable
from functools import wraps
from typing import TYPE_CHECKING, Any

from flask import Blueprint, current_app, request

from coord._platform import frameworks, uwsgi
from coord.contrib import wsgi
from coord.contrib._mount import REFUSED, Mount, check_authorize, user_in
from coord.contrib._plugin import Handle, restartable

if TYPE_CHECKING:
    from flask import Flask

#: The name that Granian gives to the process or thread of a worker.
_GRANIAN = "granian-worker"


class Coord:
    """A Flask extension that runs the background work of `here` in the server's workers, in an application context.

    A process serves as `coord.contrib.wsgi.serve` describes, if gunicorn, uWSGI, Granian, `flask run` or `app.run()`
    runs the application. Under any other server, it serves from its first request on. Other programs that create the
    application, such as tests, commands and Celery, do not serve.
    """

    def __init__(self, here: Handle, app: Flask | None = None) -> None:
        """Create the extension, and call `init_app` if `app` is set.

        Raises TypeError unless `here` comes from `coord.from_env` or `coord.open`.
        """
        self._here, self._serves_in = restartable(here), 0
        if app is not None:
            self.init_app(app)

    def init_app(self, app: Flask) -> None:
        """Register the extension. Background work runs in the context of the latest `app`. Never blocks."""
        self._app, app.extensions["coord"] = app, self
        self._here.wrap_work(self._app_context)
        app.run = self._serving(app.run)
        app.before_request(self._on_request)
        if _is_server():
            self._serve()

    def _app_context(self, work: object) -> Any:
        return self._app.app_context()

    def _serving(self, run: Callable[..., None]) -> Callable[..., None]:
        @wraps(run)
        def serve_and_run(*arguments: Any, **keywords: Any) -> None:
            self._serve()
            run(*arguments, **keywords)

        return serve_and_run

    def _on_request(self) -> None:
        if "SERVER_SOFTWARE" in request.environ:  # a test client does not set it
            self._serve()

    def _serve(self) -> None:
        if self._serves_in != os.getpid():
            self._serves_in = os.getpid()
            wsgi.serve(self._here)


def dashboard(here: Handle, *, authorize: Callable[[Any], str | bool | None]) -> Blueprint:
    """Return the dashboard: `app.register_blueprint(dashboard(here, authorize=...), url_prefix="/coord")`.

    authorize: as for `coord.contrib.dashboard.wsgi`, but it is called with Flask's request, in the request context. It
        can use the current user of Flask-Login, and abort the request.

    Raises TypeError if `here` is not a coordinator, or if `authorize` is not a regular function.
    """
    check_authorize(authorize)
    mount, blueprint = Mount(here), Blueprint("coord", __name__)

    def view(page: str = "") -> Any:
        response, environ = REFUSED, {**request.environ, "PATH_INFO": f"/{page}"}
        if user := user_in(authorize(request)):
            # Unlike the stream, `get_data` also works if a hook has read the body.
            response = mount.respond(environ, lambda size: request.get_data(), user)
        return response.body, response.status, response.headers

    def exempt_from_csrf(endpoint: object, values: object) -> None:
        # Flask-WTF would reject the dashboard's own CSRF token. It may be initialized after the blueprint.
        if hasattr(csrf := current_app.extensions.get("csrf"), "exempt"):
            csrf.exempt(view)

    blueprint.url_value_preprocessor(exempt_from_csrf)
    # The page's relative URLs need the trailing slash, even if the application has made it optional.
    blueprint.add_url_rule("/", "dashboard", view, strict_slashes=True)
    pages = "action, 'report.json', 'jobs.json', 'job.json', 'session.json'"
    blueprint.add_url_rule(f"/<any({pages}):page>", "page", view, methods=["GET", "POST"])
    return blueprint


def _is_server() -> bool:
    return (
        frameworks.master() is not None
        or frameworks.gunicorn_worker() is not None
        or uwsgi.is_worker()
        or frameworks.flask_command() == "run"
        or _GRANIAN in (multiprocessing.current_process().name, threading.current_thread().name)
    )
