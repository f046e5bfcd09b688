"""A Celery app with one periodic task."""

import os
from pathlib import Path

from real.contrib.broker import app_at

app = app_at(
    Path(os.environ["DATA"]).parent,
    coordinator="real.contrib.coordination:here",
    beat_schedule={"count": {"task": "real.contrib.tasks.count", "schedule": 0.3}},
)


@app.task
def count() -> None:
    """Count the runs of each process."""
    from real.contrib.coordination import here

    with here.lock("one at a time"):
        here.config.update(f"count/{os.getpid()}", lambda number: number + 1, default=0)
