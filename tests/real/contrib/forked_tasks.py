"""`real.contrib.forked` in a Celery pool: each task runs in a newly forked process, and reports to a file."""

import json
import os
from pathlib import Path

from billiard.util import set_pdeathsig
from celery.signals import worker_process_init

from real.contrib.broker import app_at
from real.contrib.forked import heres
from real.opening.forking import use

directory = Path(os.environ["DATA"]).parent
app = app_at(directory)


@worker_process_init.connect
def outlive_its_thread(**told: object) -> None:
    """Prevent a hang in Celery's shutdown, which also happens without coord.

    Celery kills a worker when the thread that forked it ends. Replacement workers are forked by a thread that ends
    during the shutdown. An idle worker can then die holding the lock of the task queue, and Celery waits forever.
    """
    set_pdeathsig(0)


@app.task(name="find")
def find(number: int) -> None:
    (directory / "found").mkdir(exist_ok=True)
    (directory / f"{number}.new").write_text(json.dumps([os.getpid(), use(heres)]))
    (directory / f"{number}.new").rename(directory / "found" / str(number))
