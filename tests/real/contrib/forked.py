"""An application that is preloaded by a server's parent process, whose coordinators stay active during each fork.

Each worker serves one request, and returns the result of `real.opening.forking.use`.
"""

import atexit
import json
import os
from collections.abc import Callable, Iterable
from typing import Any

from real.opening.forking import forker, use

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
