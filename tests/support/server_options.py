"""The options with which the tests start servers. They come from the manual, unless this module gives a reason."""

from __future__ import annotations

import re
import shlex
import sys
from functools import cache

from support.pages import blocks, read

#: Options that select the application, its address or the number of workers. Each test sets its own.
_OWN = {
    *("--app", "--module", "--wsgi-file", "--factory", "--call", "--interface"),
    *("--bind", "--http-socket", "--port", "--uds", "--unix-socket", "--url"),
    *("--workers", "--processes", "--concurrency", "--threads"),
}
#: The reason for each other option that the manual does not name.
_REASONS = {
    "--binary-path": "pyuwsgi reloads by running this program",
    "--config": "gunicorn calls `gc.freeze`, which must not hide its objects from coord",
    "--worker-class": "selects uvicorn's worker for an ASGI application",
    "--debug": "turns on Flask's reloader",
    "--lifespan": "turns off uvicorn's lifespan events, to test the warning about that",
    "--max-tasks-per-child": "Celery forks pool processes while coord is running",
    "--prefetch-multiplier": "Celery gives each waiting task its own pool process",
    "--without-mingle": "saves a second of Celery's start",
}
_PAGES = ("deployment", "integrations", "processes")


def _command(page: str, program: str) -> list[str]:
    """Return the arguments of the page's command that starts `program`."""
    lines = "".join(blocks(read(page), "sh")).replace("\\\n", " ").splitlines()
    (line,) = (line for line in lines if line.startswith(f"{program} "))
    return shlex.split(line, comments=True)[1:]


def printed(page: str, program: str, *, without: tuple[str, ...] = ()) -> str:
    """Return the options of the page's command for `program`, except those that a test sets itself."""
    kept = []
    is_kept = False
    for word in _command(page, program):
        if word.startswith("-"):
            is_kept = word not in _OWN and word not in without
        if is_kept:
            kept.append(word)
    return shlex.join(kept)


@cache
def _named() -> set[str]:
    return set(re.findall(r"(?<![\w-])--?[a-z][a-z-]*", "".join(map(read, _PAGES))))


def checked(command: str) -> list[str]:
    """Split a server's command, and check that the manual names each option, or that this module explains it."""
    words = shlex.split(command)
    unexplained = {word for word in words if word.startswith("-")} - _named() - _OWN - set(_REASONS)
    assert not unexplained, f"Add {unexplained} to the manual, or give a reason in {__name__}."
    return words


_UWSGI = f"real.contrib.run_uwsgi --processes 2 --http-socket {{socket}} --binary-path {shlex.quote(sys.executable)}"
#: uWSGI with all recommended options. Its working directory gets the file that triggers a reload.
UWSGI_RECOMMENDED = f"{_UWSGI} {printed('integrations', 'uwsgi')}"
#: uWSGI without the options that the manual calls optional.
UWSGI = f"{_UWSGI} {printed('integrations', 'uwsgi', without=('--lazy-apps', '--touch-chain-reload'))}"
UVICORN = f"uvicorn --uds {{socket}} {printed('deployment', 'uvicorn')}"
#: The options of the manual's gunicorn command, which preloads the application.
PRELOAD = printed("deployment", "gunicorn")
