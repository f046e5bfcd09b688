"""An application that a server's parent process has loaded, with coordinators whose life goes on while it forks.

What a worker finds is what `opening.forking` finds; each worker answers once.
"""

from __future__ import annotations

import atexit
import json
import os
from collections.abc import Callable, Iterable
from typing import Any

from opening.forking import forker, use

_parent = forker(os.environ["DATA"])
heres = _parent.__enter__()
_pid = os.getpid()


@atexit.register
def _end() -> None:
    if os.getpid() == _pid:
        _parent.__exit__(None, None, None)


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> Iterable[bytes]:
    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps([os.getpid() != _pid, use(heres)]).encode()]
