"""Decides when a WSGI worker starts to serve, since WSGI has no startup event.

The first real request proves that the application has started. A worker serves earlier if coord can observe that the
server has loaded the application, so that an idle site runs its jobs too.
"""

import os
import sys
from collections.abc import Mapping
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from coord._features.calls.caller import Caller
from coord._platform import forks, modules
from coord._platform.sleeping import sleep
from coord._process import delayed, frameworks, server
from coord._process.who_serves import Evidence, Facts, decide
from coord.contrib._plugin import check_sigterm, serve_in_background

#: Seconds that a plugin waits for a request if it cannot observe the end of the application's startup.
REQUEST_SECONDS = 15.0
#: The SERVER_SOFTWARE of Flask's and Django's development servers, which users stop with Ctrl-C.
_DEVELOPMENT_SERVERS = ("Werkzeug", "WSGIServer")
_PATCHED_LATE = (
    "The background work starts only with this worker's first request, because gevent was imported after coord's "
    "plugin. Call gevent.monkey.patch_all() before any other import."
)

#: The coordinators that have a plugin, each with the process that has loaded the application.
_loaded_in: WeakKeyDictionary[Caller, int] = WeakKeyDictionary()


def on_request(caller: Caller, environ: Mapping[str, Any]) -> None:
    """Serve from now on, unless the request belongs to a test."""
    evidence = caller.serving.evidence
    if evidence >= Evidence.REQUESTS or not _is_from_server(environ) or frameworks.is_test_run():
        return
    if evidence is Evidence.NONE:
        serve_in_background(caller, Evidence.REQUESTS)
    else:
        caller.serving.request(Evidence.REQUESTS)  # the application may have stopped the coordinator on purpose
    if not str(environ.get("SERVER_SOFTWARE")).startswith(_DEVELOPMENT_SERVERS):
        check_sigterm(caller)


def _is_from_server(environ: Mapping[str, Any]) -> bool:
    # The test clients of Werkzeug, httpx and WebTest set none of these. Adapters from ASGI may set only the last.
    return any(map(environ.get, ("SERVER_SOFTWARE", "REMOTE_PORT", "wsgi.file_wrapper", "wsgi.multiprocess")))


def serve_in_forked_workers(caller: Caller) -> None:
    """Serve in the workers that gunicorn or uWSGI forks from this process, which need not be their master yet.

    Raises ConfigurationError if uWSGI runs no threads.
    """
    server.check_thread_support()
    if not server.is_worker():  # a worker's children inherit uWSGI's worker id
        _loaded_in[caller] = os.getpid()
        forks.after_fork(_after_fork)


def _after_fork() -> None:
    def serve_if_worker(caller: Caller) -> None:
        if server.is_worker():
            serve_after(caller, [], 0.0)

    for caller, pid in list(_loaded_in.items()):
        if pid == os.getppid() and server.is_recognized():
            delayed.call_later(forks.SETTLE_SECONDS, partial(serve_if_worker, caller))


def serve_once_loaded(caller: Caller, fallback_seconds: float) -> None:
    """Serve in this process once it has loaded the application, unless it is not a server's worker. Never blocks.

    fallback_seconds: the delay if neither an import nor the server shows when the application has been loaded.
    """
    importing = [module for module in list(sys.modules.values()) if modules.is_importing(module)]
    if frameworks.has_loaded() is not None:
        seconds = 0.0
    elif importing:
        seconds = forks.SETTLE_SECONDS  # the program may be about to become a master or a reloader
    else:
        seconds = fallback_seconds
    serve_after(caller, importing, seconds)


def serve_after(caller: Caller, importing: list[Any], seconds: float) -> None:
    """Serve `seconds` after the modules and the application have been loaded. Never blocks."""

    def has_requests() -> bool:
        return caller.serving.evidence >= Evidence.REQUESTS

    def is_loading() -> bool:
        return not has_requests() and (any(map(modules.is_importing, importing)) or frameworks.has_loaded() is False)

    def serve() -> None:
        if has_requests():
            return
        caller.lifecycle.reopen()  # before the delay, so that a `stop` during the delay is final
        sleep(seconds)
        request()

    def request() -> None:
        if frameworks.is_standard_run:
            # A server may be checking itself. A script that only runs tests ends during the second delay.
            later = partial(delayed.call_later, max(seconds, forks.SETTLE_SECONDS), request)
            delayed.call_later(0.0, later, not_while=lambda: frameworks.is_standard_run)
            return
        if not has_requests() and _serves_once_loaded():
            caller.serving.request(Evidence.LOADED)
            caller.lifecycle.connect_soon()
        caller.serving.end_startup()

    if _serves_once_loaded():
        caller.serving.begin_startup()
        delayed.call_later(0.0, serve, not_while=is_loading, if_skipped=_PATCHED_LATE)


def _serves_once_loaded() -> bool:
    # The setting is ignored: a worker with COORD_SERVE=0 connects too, so that it can report unserved work.
    is_other = frameworks.is_other_program()
    facts = Facts(evidence=Evidence.LOADED, is_explicit=True, role=frameworks.role(), is_other_program=is_other)
    return decide(facts).serves
