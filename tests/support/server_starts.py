"""A pytest plugin that passes each server that a test starts through `subprocess` to `server_options.check_start`."""

import os
import subprocess
from collections.abc import Sequence
from functools import wraps
from pathlib import Path
from typing import Any

import pytest

#: The names of the servers' programs and modules. Django's server is recognized by its subcommand.
_SERVERS = {
    *("gunicorn", "uvicorn", "daphne", "hypercorn", "granian", "waitress", "flask", "runserver"),
    *("uwsgi", "real.contrib.run_uwsgi", "celery", "rq.cli", "dramatiq"),
}


def _check(command: Sequence[object], options: dict[str, Any]) -> None:
    words = list(map(str, command))
    for index, word in enumerate(words):
        name = os.path.basename(word)
        if name in _SERVERS and (index == 0 or words[index - 1] == "-m" or name == "runserver"):
            # This import reads the manual, on which tests without a server must not depend.
            from support.server_options import check_start

            check_start(name, words[index + 1 :], options.get("env") or os.environ, Path(options.get("cwd") or "."))
            return


def pytest_configure(config: pytest.Config) -> None:
    start = subprocess.Popen.__init__

    @wraps(start)
    def check_and_start(self: Any, args: Any, *more: Any, **options: Any) -> None:
        if isinstance(args, (list, tuple)):
            _check(args, options)
        start(self, args, *more, **options)

    patch = pytest.MonkeyPatch()
    patch.setattr(subprocess.Popen, "__init__", check_and_start)
    config.add_cleanup(patch.undo)
