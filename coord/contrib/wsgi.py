"""The plugin for any WSGI application. End the module that the server loads with `coord.contrib.wsgi.serve(here)`."""

from coord._features.calls.caller import caller_of
from coord._platform.forks import SETTLE_SECONDS
from coord.contrib._plugin import Handle, restartable
from coord.contrib._wsgi_start import serve_in_forked_workers, serve_once_loaded


def serve(here: Handle) -> None:
    """Run the background work of `here` in the server's workers, even if no request arrives. Never blocks.

    A worker starts to serve once it has imported the application, so a migration at import time runs first. In a
    factory or a script, call this function last. If the group is unavailable, the worker logs a warning and keeps
    retrying. Running work finishes when the worker exits.

    This plugin sees no requests. Under gunicorn and uWSGI, the work starts when the worker has loaded the application.
    Under another server, it starts a second after the import that called this function. If a script or a factory
    calls it outside an import, the work starts a second after the call.

    The master of gunicorn or uWSGI does not serve. Nor does a test run, a pool process, a reloader, or a command of
    Flask or Django that imports the module.

    Raises TypeError unless `here` comes from `coord.from_env` or `coord.open`, and ConfigurationError if uWSGI runs
    without `--enable-threads`.
    """
    caller = caller_of(restartable(here))
    serve_in_forked_workers(caller)
    serve_once_loaded(caller, SETTLE_SECONDS)
