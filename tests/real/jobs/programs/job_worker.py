"""One of several workers that call the same job on a timer. The job must be completed once in each period."""

import sys
import time

import coord
from support.journal import record

options = coord.Options(default_timeout=60.0)
with coord.open(data_dir=sys.argv[1], options=options, registry=None) as here:

    @here.once("job", key=lambda: here.config.get("period"))
    def job(key: str) -> None:
        record("start", key)
        time.sleep(0.01)
        record("end", key)

    while True:
        try:
            job()
        except coord.CoordError as error:
            record(type(error).__name__)
        time.sleep(0.01)
