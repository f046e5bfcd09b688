"""`frameworks.forked` in a Celery pool: each task runs in a newly forked process, and reports to a file."""

from __future__ import annotations

import json
import os
from pathlib import Path

from billiard.util import set_pdeathsig
from celery.signals import worker_process_init

from frameworks.broker import app_at
from frameworks.forked import heres
from opening.forking import use

folder = Path(os.environ["DATA"]).parent
app = app_at(folder)


@worker_process_init.connect
def outlive_its_thread(**told: object) -> None:
    """Celery has a worker killed when the thread that forked it ends. Those that replace others are forked by a thread
    that ends when Celery stops, perhaps before they are told to. Who waits for tasks then dies with the lock on their
    queue, for which Celery waits for ever, with or without `coord`."""
    set_pdeathsig(0)


@app.task(name="find")
def find(number: int) -> None:
    (folder / "found").mkdir(exist_ok=True)
    (folder / f"{number}.new").write_text(json.dumps([os.getpid(), use(heres)]))
    (folder / f"{number}.new").rename(folder / "found" / str(number))
