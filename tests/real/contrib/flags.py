"""An application whose workers only read a dict. A watch that was started before the fork keeps the dict current."""

import json
import os
from collections.abc import Callable, Iterable
from typing import Any

from real.contrib.coordination import here

flags: dict[str, Any] = {}
here.config.watch("flags/", callback=lambda event: flags.update({event.key: event.value}))
here.party("workers").join()


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> Iterable[bytes]:
    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps({"pid": os.getpid(), "flags": flags}).encode()]
