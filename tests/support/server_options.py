"""The options with which the tests start servers. They come from the manual, unless this module gives a reason.

The plugin `server_starts` applies this rule to each server that a test starts.
"""

import ast
import os
import re
import shlex
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from itertools import pairwise
from pathlib import Path

from support.checkout import TESTS
from support.pages import blocks, read

#: Options that select the application, an address, or the number and kind of workers. Each test sets its own.
_OWN = {
    *("--app", "-A", "--app-dir", "--chdir", "--module", "--wsgi-file", "--factory", "--call", "--interface"),
    *("--bind", "--broker", "--host", "--http-socket", "--port", "--uds", "--unix-socket", "--url"),
    *("--workers", "--processes", "--concurrency", "--threads", "--worker-class", "--pool"),
}
#: The settings that a configuration file for gunicorn may have. It may also define hooks.
_OWN_SETTINGS = {"wsgi_app", "bind", "control_socket", "workers", "preload_app"}
#: The reason for each other option that the manual does not name, and for each timeout that differs from the manual's.
_REASONS = {
    "--binary-path": "pyuwsgi reloads by running this program",
    "--config": "adds hooks to gunicorn, such as one that calls `gc.freeze`",
    "--ini": "coord must find uWSGI's stop hook in a file too",
    "--emperor": "coord must not warn about the options of a vassal",
    "--master-fifo": "coord must not warn if uWSGI can be stopped gracefully without a signal",
    "--gevent-early-monkey-patch": "coord must finish its work when its threads are greenlets",
    "--debug": "turns on Flask's reloader",
    "--reload": "turns on uvicorn's reloader",
    "--exclude-patterns": "under Wine, Flask's reloader needs minutes to poll every module",
    "--lifespan": "turns off uvicorn's lifespan events, to test the warning about that",
    "--loglevel": "Celery beat logs its election at the level INFO",
    "--max-tasks-per-child": "Celery forks pool processes while coord is running",
    "--prefetch-multiplier": "Celery gives each waiting task its own pool process",
    "--without-mingle": "saves a second of Celery's start",
    "--timeout-graceful-shutdown 1": "a test of an unfinished background task waits for this timeout",
    "--worker-reload-mercy 1": "a test of a stuck request waits for this timeout",
}
_PAGES = ("frameworks", "deployment", "integrations", "processes", "fixed-machines")


def _command(page: str, program: str, having: str) -> list[str]:
    """Return the arguments of the page's only command that starts `program` and contains `having`."""
    lines = "".join(blocks(read(page), "sh")).replace("\\\n", " ").splitlines()
    (line,) = (line for line in lines if line.startswith(f"{program} ") and having in line)
    return shlex.split(line, comments=True)[1:]


def printed(page: str, program: str, *, having: str = "", without: tuple[str, ...] = ()) -> str:
    """Return the options of the page's command for `program`, except those that a test sets itself."""
    kept = []
    is_kept = False
    for word in _command(page, program, having):
        if word.startswith("-"):
            is_kept = word not in _OWN and word not in without
        if is_kept:
            kept.append(word)
    return shlex.join(kept)


@cache
def _manual() -> str:
    return "".join(map(read, _PAGES))


def _options(words: Sequence[str]) -> Iterator[str]:
    """Yield the name of each option. A timeout includes its value, because another value can hide a fault."""
    parts = [part for word in words for part in (word.split("=", 1) if word.startswith("--") else [word])]
    for name, value in pairwise([*parts, ""]):
        if name.startswith("-"):
            yield f"{name} {value}" if re.search("timeout|mercy", name) else name


def _check_options(words: Sequence[str]) -> None:
    unexplained = [
        option
        for option in _options(words)
        if option not in _OWN
        and option not in _REASONS
        and not re.search(rf"(?<![\w-]){re.escape(option)}(?![\w-])", _manual().replace("=", " "))
    ]
    assert not unexplained, f"Add {unexplained} to the manual, or give a reason in {__name__}."


def checked(command: str) -> list[str]:
    """Split a server's command, and check that the manual names each option, or that this module explains it."""
    words = shlex.split(command)
    _check_options(words)
    return words


def _gunicorn_settings(words: Sequence[str], directory: Path) -> set[str]:
    """Return the public names that gunicorn's configuration file assigns."""
    parts = [part for word in words for part in word.split("=", 1)]
    name = next((value for option, value in pairwise(parts) if option in ("-c", "--config")), "gunicorn.conf.py")
    is_module = name.startswith("python:")
    path = TESTS / f"{name.removeprefix('python:').replace('.', '/')}.py" if is_module else directory / name
    if name == "gunicorn.conf.py" and not path.exists():
        return set()
    statements = ast.parse(path.read_text()).body
    targets = [target for each in statements if isinstance(each, ast.Assign) for target in each.targets]
    return {target.id for target in targets if isinstance(target, ast.Name) and target.id[0].islower()}


def check_start(server: str, arguments: list[str], variables: Mapping[str, str], directory: Path) -> None:
    """Check a server's options and configuration. variables: its environment. directory: its working directory."""
    if server == "gunicorn":
        arguments = arguments + shlex.split(variables.get("GUNICORN_CMD_ARGS", ""))
    _check_options(arguments)
    if server == "uvicorn" and "--reload" not in arguments:
        given = {option.split()[0] for option in _options(arguments)}
        missing = {option.split()[0] for option in _options(UVICORN_OPTIONS)} - given
        assert not missing, f"The manual starts uvicorn with {missing}. Use UVICORN_OPTIONS of {__name__}."
    if server == "gunicorn":
        settings = _gunicorn_settings(arguments, directory)
        assert settings <= _OWN_SETTINGS, f"Pass {settings - _OWN_SETTINGS} as options, so that they are checked."
        has_own_directory = variables.get("XDG_RUNTIME_DIR") not in (None, os.environ.get("XDG_RUNTIME_DIR"))
        assert has_own_directory or "control_socket" in settings, (
            "gunicorn would replace the user's control socket. Set XDG_RUNTIME_DIR to the test's directory."
        )


_UWSGI = f"real.contrib.run_uwsgi --processes 2 --http-socket {{socket}} --binary-path {shlex.quote(sys.executable)}"
_OPTIONAL = ("--lazy-apps", "--touch-chain-reload")
#: The hook that distinguishes the recommended command from the alternative on the same page.
STOP_HOOK = "gracefully_kill_them_all"
#: uWSGI with all recommended options. Its working directory gets the file that triggers a reload.
UWSGI_RECOMMENDED = f"{_UWSGI} {printed('integrations', 'uwsgi', having=STOP_HOOK)}"
#: uWSGI without the options that the manual calls optional.
UWSGI = f"{_UWSGI} {printed('integrations', 'uwsgi', having=STOP_HOOK, without=_OPTIONAL)}"
UVICORN_OPTIONS = shlex.split(printed("frameworks", "uvicorn"))
UVICORN = f"uvicorn --uds {{socket}} {shlex.join(UVICORN_OPTIONS)}"
#: The options of the manual's gunicorn command, which preloads the application.
PRELOAD = printed("frameworks", "gunicorn")
