"""The plugin for Django. Add "coord.contrib.django" to INSTALLED_APPS, and import one function from here:

    from coord.contrib.django import get_wsgi_application  # in wsgi.py; or get_asgi_application, in asgi.py

Only servers load those two files, so commands, shells and tests run no background work.

`here` is the project's coordinator: `coord.from_env(**settings.COORD)`. The setting is optional, and its `data_dir`
defaults to "coord-data" in BASE_DIR. That default is for development, so set COORD_DATA_DIR if DEBUG is false.
`async_here` is the same coordinator for asyncio, whose jobs need an ASGI server or `manage.py coord worker`.

Declare background work in the `jobs` module of an installed app. Its database connections are closed when it ends.
The same applies to each call of a callback, such as that of a watch.
A cron expression that depends on the time zone needs `tz`, unless TIME_ZONE is UTC.

An exclusive lock that a thread releases inside `atomic()` stays held until the transaction ends, and a job that would
run inside `atomic()` raises ConfigurationError. See `until_commit` of `Coordinator.lock`.
"""

import os
from typing import TYPE_CHECKING, Any

from django.apps import apps as installed_apps  # the name `apps` belongs to the submodule
from django.core import asgi as django_asgi
from django.core import wsgi as django_wsgi
from django.core.handlers.wsgi import WSGIHandler
from django.core.signals import request_started
from django.db.backends.signals import connection_created

import coord
import coord.aio
from coord._concurrency import callback_scope
from coord._extensions.jobs.project_zone import PROJECT_ZONE
from coord._features.calls.caller import caller_of
from coord._features.locks.app_transactions import APP_TRANSACTIONS
from coord._platform import forks
from coord._process import frameworks
from coord.contrib import asgi
from coord.contrib._wsgi_start import REQUEST_SECONDS, on_request, serve_in_forked_workers, serve_once_loaded
from coord.contrib.django._atomic import AtomicBlocks, ignore_inherited, record_connection
from coord.contrib.django._connections import close_pools, closing_connections, forget_pools
from coord.contrib.django._settings import from_settings, project_zone
from coord.errors import ConfigurationError

__all__ = ["async_here", "get_asgi_application", "get_wsgi_application", "here"]

if TYPE_CHECKING:
    here: coord.Client
    async_here: coord.aio.Coordinator

_handles: dict[None, coord.aio.Coordinator] = {}

# A persistent connection may be opened, and a child may be forked, before the first use of `here`.
connection_created.connect(record_connection)
forks.after_fork(ignore_inherited)


def __getattr__(name: str) -> Any:
    # Django imports this module while it loads the apps, and celery.py may import it before the settings exist.
    if name not in ("here", "async_here"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return _handle().sync if name == "here" else _handle()


def _handle() -> coord.aio.Coordinator:
    if not _handles:
        sync = from_settings()
        callback_scope.install(closing_connections)
        sync.wrap_work(closing_connections)  # so that a transaction left open ends before the work's lock is released
        APP_TRANSACTIONS.set(caller_of(sync), AtomicBlocks())
        PROJECT_ZONE.set(caller_of(sync), project_zone)
        forks.after_fork(forget_pools)
        _handles.setdefault(None, coord.aio.Coordinator(sync))  # atomic, and an unused handle has started nothing
    return _handles[None]


def get_wsgi_application() -> Any:
    """Return Django's WSGI application, and run the background work in the server's workers. Does not block.

    The work starts after the rest of wsgi.py, such as a migration. Under gunicorn and uWSGI, it starts when the worker
    has loaded the application. Under another server, it starts a second after the import of wsgi.py, or 15 s after
    this call if a script or a factory makes it outside an import. A real request always starts the work.

    The plugin closes the database connections of each run. If that fails, it logs the error, and the run keeps its
    result.

    Raises ConfigurationError if the app is not installed.
    """
    application = django_wsgi.get_wsgi_application()
    caller = caller_of(_prepare())
    request_started.connect(_on_request, WSGIHandler)  # the test client has another handler
    serve_in_forked_workers(caller)
    serve_once_loaded(caller, REQUEST_SECONDS)
    return application


def _on_request(environ: dict[str, Any] | None = None, **details: object) -> None:
    on_request(caller_of(_handle()), environ or {})


def get_asgi_application() -> asgi.Application:
    """Return Django's ASGI application, inside `coord.contrib.asgi.Middleware`. Does not block.

    Raises ConfigurationError if the app is not installed.
    """
    application = django_asgi.get_asgi_application()
    return asgi.Middleware(application, _prepare())


def _prepare() -> coord.aio.Coordinator:
    if not installed_apps.is_installed(__name__):
        raise ConfigurationError(f"The project's jobs have not been imported. Add {__name__!r} to INSTALLED_APPS.")
    if frameworks.master() is not None:
        close_pools()  # uWSGI may fork without Python's hooks
        master = os.getpid()
        forks.register_at_fork(before=lambda: close_pools() if os.getpid() == master else None)
    return _handle()
