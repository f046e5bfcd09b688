"""Recognizes the processes of a framework that are not long-lived workers.

This detection is frozen. It exists for `coord.open`, which serves in every process that is not listed here. Support
another framework with a plugin in `coord.contrib`, through the framework's documented hooks.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
import traceback
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from inspect import getattr_static
from typing import Any, Literal, NamedTuple

from coord._platform import forks, uwsgi

#: The modules whose processes run tasks for their parent.
_POOLS = (
    "multiprocessing.pool",
    "multiprocessing.managers",
    "concurrent.futures.process",
    "billiard.pool",
    "celery.concurrency.asynpool",
)
#: Django's built-in commands except runserver, and two others that end by themselves. A custom command may be a worker.
_DJANGO_COMMANDS = frozenset(
    """changepassword check clearsessions collectstatic compilemessages coord createcachetable createsuperuser dbshell
    diffsettings dumpdata findstatic flush help inspectdb loaddata makemessages makemigrations migrate ogrinspect
    optimizemigration remove_stale_contenttypes sendtestemail shell shell_plus showmigrations sqlflush sqlmigrate
    sqlsequencereset squashmigrations startapp startproject test testserver version""".split()  # noqa: SIM905
)
_FLASK_COMMANDS = "shell", "routes"

#: Set by coord's pytest plugin. Tests import jobs without running them.
is_pytest = False


class Role(NamedTuple):
    """What a process does instead of being a long-lived worker."""

    #: It forks a server's workers, runs tasks for its parent, only supervises a child, or runs a short command.
    kind: Literal["master", "child", "supervisor", "command"]
    #: A clause for log messages.
    reason: str


def role() -> Role | None:
    """Return the role of this process, or None if it may be a long-lived worker. Not safe in a fork hook."""
    return master() or _task_child() or _django_command() or _flask_command()


def master() -> Role | None:
    """Return the role of this process if it preloads the application for the workers of gunicorn or uWSGI."""
    for arbiter in _instances("gunicorn.arbiter", "Arbiter") if _is_under_gunicorn() else ():
        # The arbiter has no `pid` while it preloads the application.
        if getattr(arbiter, "pid", os.getpid()) == os.getpid():
            # The reasons differ so that a fallback during a slow preload ends when the workers start.
            reason = "it is gunicorn's master" if arbiter.WORKERS else "gunicorn's master has no workers yet"
            return Role("master", reason)
    return Role("master", "it is uWSGI's master") if uwsgi.is_master() else None


def _task_child() -> Role | None:
    for name in ("multiprocessing.process", "billiard.process"):
        if (process := _loaded(name)) is not None and _target_module(process.current_process()) in _POOLS:
            return Role("child", "it is a pool process")
    # A spawned child learns what it is for only after it has imported the main module. A fork server never does.
    if (process := _loaded("multiprocessing.process")) is not None and process.parent_process() is None:
        main = getattr(sys.modules.get("__main__"), "__name__", "")
        if main == "__mp_main__" or _is_importing_main(process.current_process()):
            return Role("supervisor", "multiprocessing has only imported the main module in it")
    # RQ sets the variable in the parent too.
    if "RQ_JOB_ID" in os.environ and any(worker.is_horse for worker in _instances("rq.worker", "BaseWorker")):
        return Role("child", "it runs a single RQ job")
    return None


def _loaded(name: str) -> Any:
    """Return a module if it has been imported completely. Another thread may be in the middle of its code."""
    return None if is_importing(module := sys.modules.get(name)) else module


def is_importing(module: object) -> bool:
    """Return whether the module's code is still running. importlib has no public API for this."""
    # Ordinary attribute access would load a lazy module.
    return getattr(getattr_static(module, "__spec__", None), "_initializing", False)


def _target_module(process: object) -> str:
    """Return the module of the function that `process` runs. No public attribute identifies a pool's process."""
    return getattr(getattr(process, "_target", None), "__module__", "")


def _is_importing_main(process: object) -> bool:
    """Return whether a spawned child is still importing the main module. multiprocessing has no public API for this."""
    return getattr(process, "_inheriting", False)


def _django_command() -> Role | None:
    command = sys.argv[1] if "django.core.management" in sys.modules and len(sys.argv) > 1 else ""
    if not os.path.basename(sys.argv[0] if command else "").startswith(("manage", "django-admin", "__main__")):
        return None
    if command == "runserver" and "--noreload" not in sys.argv and os.environ.get("RUN_MAIN") != "true":
        return Role("supervisor", "it is the autoreloader of runserver")
    return Role("command", f"it runs Django's {command} command") if command in _DJANGO_COMMANDS else None


#: By process id, the result of `flask_command`, and whether that command reloads the application.
_flask_commands: dict[int, tuple[str, bool]] = {}


def flask_command() -> str:
    """Return the subcommand of `flask` that loads the application, "flask" for one of its own, or else "".

    click reports this only on the main thread, so other threads get the result of the latest call there.
    """
    click = _loaded("click") if os.environ.get("FLASK_RUN_FROM_CLI") == "true" else None
    if click is not None and (context := click.get_current_context(silent=True)) is not None:
        reloads = context.params.get("reload")
        reloads = sys.modules["flask.helpers"].get_debug_flag() if reloads is None else reloads
        _flask_commands[os.getpid()] = context.command.name or "flask", reloads
    return _flask_commands.get(os.getpid(), ("", False))[0]


def _flask_command() -> Role | None:
    command = flask_command()
    # Werkzeug sets the first variable when it listens, and the second in the child of its reloader.
    listens, is_child = "WERKZEUG_SERVER_FD" in os.environ, os.environ.get("WERKZEUG_RUN_MAIN") == "true"
    reloads = _flask_commands[os.getpid()][1] if command == "run" else listens and _has_werkzeug_reloader()
    if reloads and not is_child:
        return Role("supervisor", "it is the reloader of the development server")
    return Role("command", f"it runs Flask's {command} command") if command in _FLASK_COMMANDS else None


def _has_werkzeug_reloader() -> bool:
    """Return whether Werkzeug has started its reloader. It tells only the reloader's child."""
    return "werkzeug._reloader" in sys.modules


def _is_under_gunicorn() -> bool:
    return "gunicorn.arbiter" in sys.modules and os.environ.get("SERVER_SOFTWARE", "").startswith("gunicorn")


def gunicorn_worker() -> Any:
    """Return gunicorn's object for this process, or None if the process is not a gunicorn worker."""
    workers = _instances("gunicorn.workers.base", "Worker") if _is_under_gunicorn() else ()
    return next((worker for worker in workers if worker.pid == os.getpid()), None)


_found: dict[tuple[int, type], list[weakref.ref[Any]]] = {}


def _instances(module: str, name: str) -> list[Any]:
    """Return the instances of a framework's class, without importing the framework.

    Neither gunicorn nor RQ has a global that refers to them. The search scans the heap, so it runs once per process.
    """
    if (base := getattr(sys.modules.get(module), name, None)) is None:
        return []
    if (key := (os.getpid(), base)) not in _found:
        classes = [base]
        for each in classes:
            classes += each.__subclasses__()
        candidates = gc.get_referrers(*classes)
        # The scan misses objects that were created before a `gc.freeze()`, but their methods are on a stack.
        for top in sys._current_frames().values():
            for frame, _ in traceback.walk_stack(top):
                if str(frame.f_globals.get("__name__")).partition(".")[0] == module.partition(".")[0]:
                    candidates += frame.f_locals.values()
        _found[key] = [weakref.ref(obj) for obj in candidates if type(obj) in classes]
    return [obj for reference in _found[key] if (obj := reference()) is not None]


_recycling = forks.ForkGuard()


def is_due_for_recycling() -> bool:
    """Return whether this is a gunicorn worker that is exiting, or that has handled its `max_requests`."""
    if (worker := gunicorn_worker()) is None:
        return False
    # Remove what `recycling_postponed` has added. Without a limit, gunicorn itself uses `sys.maxsize`.
    return not worker.alive or worker.nr >= (worker.max_requests % sys.maxsize or sys.maxsize)


@contextmanager
def recycling_postponed() -> Iterator[None]:
    """Keep gunicorn's `max_requests` from ending this worker until the last of these blocks has ended.

    gunicorn replaces a worker only after it has exited, so a worker that waited for a run would stall the server.
    """
    if (worker := gunicorn_worker()) is None:
        yield
        return
    with _recycling.lock:
        worker.max_requests += sys.maxsize
    try:
        yield
    finally:
        with _recycling.lock:
            worker.max_requests -= sys.maxsize
            if worker.alive and worker.nr >= worker.max_requests:
                # It takes no more runs, and gunicorn would notice the limit only at the next request.
                worker.log.info("Autorestarting worker after its scheduled jobs have finished.")
                os.kill(os.getpid(), signal.SIGTERM)
