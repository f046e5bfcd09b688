"""The plugin for any WSGI application. End the module that the server loads with `coord.contrib.wsgi.serve(here)`."""

from __future__ import annotations

import os
import sys
import threading
import time
from functools import partial

from coord._features.calls.caller import Caller, caller_of
from coord._platform import forks, frameworks, uwsgi
from coord.contrib._plugin import Handle, restartable, serve_in_background

#: Seconds between two checks of whether the server has loaded the application.
_POLL_SECONDS = 0.05


def serve(here: Handle) -> None:
    """Run the background work of `here` in the server's workers, even if no request arrives. Never blocks.

    A worker starts to serve once it has loaded the application, so a migration at import time runs first. If the group
    is unavailable, the worker logs a warning and keeps retrying. Running work finishes when the worker exits.

    The master of gunicorn or uWSGI does not serve. Nor does pytest, a pool process, a reloader, or a command of Flask
    or Django that imports the module.

    Raises TypeError unless `here` comes from `coord.from_env` or `coord.open`, and ConfigurationError if uWSGI runs
    without `--enable-threads`.
    """
    caller, role = caller_of(restartable(here)), frameworks.role()
    uwsgi.check_thread_support()
    if role is not None and role.kind == "master":
        forks.after_fork(partial(_after_fork, caller, os.getpid()))
    elif role is None and frameworks.flask_command() in ("", "run") and not frameworks.is_pytest:
        importing = [module for module in list(sys.modules.values()) if frameworks.is_importing(module)]
        threading.Thread(target=_serve_once_loaded, args=(caller, importing), name="coord-plugin", daemon=True).start()


def _after_fork(caller: Caller, master: int) -> None:
    def serve_if_worker() -> None:
        if uwsgi.is_worker() or frameworks.gunicorn_worker() is not None:
            _serve_once_loaded(caller, [])

    if os.getppid() == master:
        forks.call_later(forks.SETTLE_SECONDS, serve_if_worker)


def _serve_once_loaded(caller: Caller, importing: list[object]) -> None:
    worker = frameworks.gunicorn_worker()  # it may call an application factory after the import
    while (
        any(map(frameworks.is_importing, importing)) or uwsgi.is_loading() or (worker is not None and not worker.booted)
    ):
        time.sleep(_POLL_SECONDS)
    serve_in_background(caller)
