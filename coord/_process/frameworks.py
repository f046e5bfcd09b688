"""Recognizes the processes of a framework that are not long-lived workers, and the end of a worker's startup.

The roles exist for `coord.open`, which serves in every process without a role. A role never keeps a plugin from serving
in a process that handles real requests. Support another framework with a plugin in `coord.contrib`, through the
framework's documented hooks.
"""

import os
import signal
import sys
from contextlib import suppress
from typing import Any

from coord._platform.instances import instances
from coord._platform.modules import imported
from coord._platform.platforms import program_name
from coord._process import gunicorn, uwsgi
from coord._process.who_serves import Role

_CELERY_POOLS = "billiard.pool", "celery.concurrency.asynpool"
#: The modules whose processes run tasks for their parent.
_POOLS = "multiprocessing.pool", "multiprocessing.managers", "concurrent.futures.process", *_CELERY_POOLS
#: Django's built-in commands except runserver, and two others that end by themselves. A custom command may be a worker.
_DJANGO_COMMANDS = frozenset(
    """changepassword check clearsessions collectstatic compilemessages coord createcachetable createsuperuser dbshell
    diffsettings dumpdata findstatic flush help inspectdb loaddata makemessages makemigrations migrate ogrinspect
    optimizemigration remove_stale_contenttypes sendtestemail shell shell_plus showmigrations sqlflush sqlmigrate
    sqlsequencereset squashmigrations startapp startproject test testserver version""".split()  # noqa: SIM905
)
_FLASK_COMMANDS = "shell", "routes"
_PYTEST_PROGRAMS = ("pytest", "py.test", "_jb_pytest_runner.py", "run_pytest_script.py")
#: Other programs that only run tests, each with a module that it imports before any code of the application.
_TEST_RUNNERS = {
    "unittest": "unittest",
    "_jb_unittest_runner.py": "unittest",
    "nose2": "nose2",
    "nosetests": "nose",
    "doctest.py": "unittest",
}
_DJANGO_PROGRAMS = ("manage.py", "django-admin", "django")
#: An application may have one of these names too, so such a process still serves once it handles a real request.
_POSSIBLE_TEST_RUNNERS = ("trial", "green", "behave", "ward")

SINGLE_JOB = Role("child", "it runs a single RQ job")
#: Celery's time limits kill a pool process with any work that it runs, so the advice must not be to serve there.
_CELERY_CHILD = Role(
    "child",
    "it is a pool process",
    "leave it to the worker's main process instead, where coord.contrib.celery.serve starts it once the worker has "
    "connected to its broker",
)


def _program() -> str:
    """Return the name of the script or package that Python runs. A spawned child has that of its parent."""
    name = program_name(sys.argv[0] if getattr(sys, "argv", None) else "")
    return name.rpartition(" -m ")[2]  # unittest calls itself "python -m unittest"


#: A test may replace `sys.argv` later.
_first_program = _program()
#: pytest is running in this process. coord's plugin sets this during each run, however pytest was started. The initial
#: value is for runs without the plugin. A program that a test starts inherits the variable of pytest-xdist's worker.
is_pytest = _first_program in _PYTEST_PROGRAMS or (
    "PYTEST_XDIST_WORKER" in os.environ and "xdist" in sys.modules and "execnet" in sys.modules
)
#: The main thread of a script is running tests with unittest or doctest. Set by `standard_runners`.
is_standard_run = False
#: Set by `coord worker`, which starts the work itself.
is_dedicated_worker = False


def role() -> Role | None:
    """Return the role of this process, or None if it may be a long-lived worker. Not safe in a fork hook."""
    for detect in (master, _task_child, _django_role, _flask_role):
        # A framework may have changed, and a failed guess must not stop the loop's thread.
        with suppress(Exception):
            if (found := detect()) is not None:
                return found
    return None


def is_development_server() -> bool:
    """Return whether this process is Django's `runserver` or Flask's development server, or a child of its reloader."""
    return _django_command() == "runserver" or flask_command() == "run" or _is_reloaded_child()


def is_test_run() -> bool:
    """Return whether this process is certainly running tests. It then gets a temporary group, and ignores requests.

    This must never be true in production, where a server may import a test runner or have an argument named "test".
    """
    if is_pytest or is_standard_run or django_test_state() is not None:
        return True
    if any(imported(_TEST_RUNNERS.get(name, "")) for name in (_first_program, _program())):
        return True
    # The command imports the apps before it sets up the test environment.
    has_command = imported("django.core.management.commands.test") is not None
    return (has_command or _program() in _DJANGO_PROGRAMS) and _django_command() == "test"


def is_under_test(*, inherited: bool = True) -> bool:
    """Return whether this process may be running tests. This can be true in production, so it only relaxes checks.

    inherited: also count a program that a test has started under pytest.
    """
    return _has_signs_of_tests() or (inherited and bool(os.environ.get("PYTEST_CURRENT_TEST")))


def _has_signs_of_tests() -> bool:
    is_runner = _program() in (*_TEST_RUNNERS, *_POSSIBLE_TEST_RUNNERS) or _django_command() == "test"
    return is_runner or is_test_run() or _main_has_test_cases()


def _main_has_test_cases() -> bool:
    test_case = getattr(sys.modules.get("unittest"), "TestCase", ())
    values = list(getattr(sys.modules.get("__main__"), "__dict__", {}).values())
    return any(issubclass(type(value), type) and issubclass(value, test_case) for value in values)


def django_test_state() -> Any:
    """Return the state that Django keeps while its test environment is set up for tests, or None.

    The public signs are ambiguous. For example, the locmem email backend creates the outbox even in a server.
    """
    state = getattr(getattr(imported("django.test.utils"), "_TestState", None), "saved_data", None)
    # A shell or a script that renders pages sets the environment up just for Django's test client.
    return state if state is not None and (imported("django.test.runner") or _main_has_test_cases()) else None


def is_interactive() -> bool:
    """Return whether this process runs a notebook, or has a terminal as its standard input."""
    return is_notebook() or os.isatty(0)


def is_notebook() -> bool:
    """Return whether this process runs a notebook or Python's own prompt, where a user runs code again."""
    for module, function in (("IPython", "get_ipython"), ("marimo", "running_in_notebook")):
        if getattr(imported(module), function, lambda: None)():
            return True
    return hasattr(sys, "ps1")


def is_other_program() -> bool:
    """Return `Facts.is_other_program`."""
    return is_dedicated_worker or _has_signs_of_tests() or flask_command() not in ("", "run")


def has_loaded() -> bool | None:
    """Return whether the server has finished loading the application in this process, or None if that is unknown."""
    if flask_command() == "run":
        # Werkzeug sets the variable when it listens, but the child of its reloader inherits the variable.
        return _runs_werkzeug_reloader() if _is_reloaded_child() else "WERKZEUG_SERVER_FD" in os.environ
    return uwsgi.has_loaded() if uwsgi.is_host() else gunicorn.has_loaded()


def is_loading() -> bool:
    """Return whether a server is known to be loading the application in this process."""
    return has_loaded() is False or gunicorn.is_preloading()


def master() -> Role | None:
    """Return the role of this process if it preloads the application for the workers of gunicorn or uWSGI."""
    if reason := gunicorn.master_reason():
        return Role("master", reason)
    return Role("master", "it is uWSGI's master") if uwsgi.is_master() else None


def is_uvicorn_worker() -> bool:
    """Return whether a supervisor of uvicorn has started this process, as it does with `--workers`."""
    process = imported("multiprocessing.process")
    return process is not None and _target_module(process.current_process()).startswith("uvicorn.")


def _task_child() -> Role | None:
    for name in ("multiprocessing.process", "billiard.process"):
        if (process := imported(name)) is not None and _target_module(process.current_process()) in _POOLS:
            # billiard also sets the current process of `multiprocessing`, so `name` does not identify the pool.
            is_celery = imported("celery") and _target_module(process.current_process()) in _CELERY_POOLS
            return _CELERY_CHILD if is_celery else Role("child", "it is a pool process")
    # A spawned child receives its target only after it has imported the main module. A fork server never gets one.
    if (process := imported("multiprocessing.process")) is not None and process.parent_process() is None:
        main = getattr(sys.modules.get("__main__"), "__name__", "")
        if main == "__mp_main__" or _is_importing_main(process.current_process()):
            return Role("supervisor", "multiprocessing has only imported the main module in it")
    # RQ sets RQ_JOB_ID in the parent too. `is_horse` is true only in the child that runs the job.
    if "RQ_JOB_ID" in os.environ and any(worker.is_horse for worker in instances("rq.worker", "BaseWorker")):
        return SINGLE_JOB
    return None


def _target_module(process: object) -> str:
    """Return the module of the function that `process` runs. No public attribute identifies a pool's process."""
    return getattr(getattr(process, "_target", None), "__module__", "")


def _is_importing_main(process: object) -> bool:
    """Return whether a spawned child is still importing the main module. multiprocessing has no public API for this."""
    return getattr(process, "_inheriting", False)


def _django_command() -> str:
    """Return the built-in command of Django that this process runs, or ""."""
    command = sys.argv[1] if len(getattr(sys, "argv", ())) > 1 else ""
    if not imported("django.core.management") or command not in _DJANGO_COMMANDS | {"runserver"}:
        return ""
    # Any program may have such an argument. Django first loads the apps, and then imports the command's module.
    apps = sys.modules["django.apps"].apps
    is_setting_up = getattr(apps, "loading", False) and not apps.ready
    has_module = any(name.endswith(f".management.commands.{command}") for name in sys.modules.copy())
    has_usual_name = os.path.basename(sys.argv[0]).startswith(("manage", "django-admin", "__main__"))
    return command if is_setting_up or has_module or has_usual_name else ""


def _django_role() -> Role | None:
    command = _django_command()
    if command == "runserver" and "--noreload" not in sys.argv and os.environ.get("RUN_MAIN") != "true":
        return Role("supervisor", "it is the autoreloader of runserver")
    return Role("command", f"it runs Django's {command} command") if command in _DJANGO_COMMANDS else None


#: By process id, the result of `flask_command`, and whether that command reloads the application.
_flask_commands: dict[int, tuple[str, bool]] = {}


def flask_command() -> str:
    """Return the subcommand of `flask` that loads the application, "flask" for a custom command, or else "".

    click reports this only on the main thread, so other threads get the result of the latest call there.
    """
    if os.environ.get("FLASK_RUN_FROM_CLI") == "true":
        with suppress(AttributeError, KeyError):  # this thread has no context, or the variable is inherited
            context = sys.modules["click"].get_current_context(silent=True)
            reloads = context.params.get("reload")
            reloads = sys.modules["flask.helpers"].get_debug_flag() if reloads is None else reloads
            _flask_commands[os.getpid()] = context.command.name or "flask", reloads
    return _flask_commands.get(os.getpid(), ("", False))[0]


def _flask_role() -> Role | None:
    command = flask_command()
    reloads = _flask_commands[os.getpid()][1] if command == "run" else _runs_werkzeug_reloader()
    if reloads and not _is_reloaded_child():
        return Role("supervisor", "it is the reloader of the development server")
    return Role("command", f"it runs Flask's {command} command") if command in _FLASK_COMMANDS else None


def _is_reloaded_child() -> bool:
    return os.environ.get("WERKZEUG_RUN_MAIN") == "true"


def _runs_werkzeug_reloader() -> bool:
    """Return whether Werkzeug's reloader has started in this process. No other part of Werkzeug handles SIGTERM."""
    return str(getattr(signal.getsignal(signal.SIGTERM), "__module__", "")).startswith("werkzeug.")
