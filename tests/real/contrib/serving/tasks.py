"""The entry point for Celery."""

from celery import Celery
from celery.signals import worker_ready

from real.contrib.serving.application import PLUGINS, here, task
from real.contrib.serving.notes import DATA

app = Celery("jobs", broker=f"redis+socket://{DATA.with_name('redis')}")
app.task(name="task")(task)

if PLUGINS:
    from coord.contrib.celery import serve

    serve(app, here)
else:
    worker_ready.connect(lambda **arguments: here.start(), weak=False)
