"""The entry point for Celery, which loads it before Django is set up."""

from celery import Celery

from coord.contrib.celery import serve
from real.contrib.serving.notes import DATA

app = Celery("jobs", broker=f"redis+socket://{DATA.with_name('redis')}")
serve(app, "coord.contrib.django:here")


@app.task(name="task")
def task(waits):
    from real.contrib.serving.application import task

    task(waits)
