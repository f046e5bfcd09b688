"""The start-up of a campaign's child process, which `support.member_processes.MemberProcess` controls."""

import json
import logging
import os
import sys
from collections.abc import Callable
from typing import Any

import coord
from support.member_program import say, serve


def run_child(start: Callable[..., Any]) -> None:
    """Call `start` with the parent's settings as keyword arguments, and serve the methods of its result."""
    settings = json.loads(sys.argv[1])
    logging.basicConfig(level=logging.INFO, format="%(created).4f %(name)s %(message)s")
    settings["options"] = coord.Options(**settings["options"])
    try:
        served = start(**settings)
    except coord.CoordError as error:
        say(error=type(error).__name__, text=str(error))
        return
    say(started=os.getpid())
    serve(served)
