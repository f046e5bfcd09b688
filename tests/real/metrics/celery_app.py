"""A Celery app whose task runs a job and holds a lock. Run as a module, it sends the task four times."""

import os
from pathlib import Path

from real.contrib.broker import app_at
from real.contrib.coordination import here

app = app_at(Path(os.environ["DATA"]).parent)


@app.task(name="report")
def report(key):
    here.once("report", key=key, on_busy="wait")(lambda: None)()
    with here.lock("orders"):
        pass


if __name__ == "__main__":
    for key in "abcd":
        report.delay(key)
