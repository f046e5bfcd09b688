"""One of several workers that call the same job on a timer. The job must be completed once in each period."""

from __future__ import annotations

import os
import sys
import time

import coord

directory, journal = sys.argv[1:]
stream = os.open(journal, os.O_WRONLY | os.O_APPEND)


def record(kind: str, key: str) -> None:
    os.write(stream, f"{kind} {key} {os.getpid()}\n".encode())


options = coord.Options(default_timeout=60.0)
with coord.open(data_dir=directory, options=options, registry=None) as here:

    @here.once("job", key=lambda: here.config.get("period"))
    def job(key: str) -> None:
        record("start", key)
        time.sleep(0.01)
        record("end", key)

    while True:
        try:
            job()
        except coord.CoordError as error:
            record(type(error).__name__, "-")
        time.sleep(0.01)
