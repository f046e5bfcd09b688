"""The entry point for Celery."""

from celery.signals import worker_ready

from frameworks.broker import app_at
from serving.application import DATA, here, note, task

app = app_at(DATA.parent)
app.task(name="task")(task)


@worker_ready.connect
def start(**arguments):
    here.start()
    note("worker")
    for _ in range(6):
        app.send_task("task")
