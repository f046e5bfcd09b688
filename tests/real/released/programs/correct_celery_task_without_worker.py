"""Adds the Celery plugin by an import path, and calls a task in a program that is not a worker."""

import celery

import coord
import coord.contrib.celery

here = coord.from_env(data_dir="shared")
app = celery.Celery("tasks", broker="memory://")
coord.contrib.celery.serve(app, "__main__:here")
here.on_leader(lambda leadership: (print("elected"), leadership.stopping.wait()))


@app.task
def send_report(day):
    here.config["reports/last"] = day


send_report("2026-01-01")
print(here.config["reports/last"])
print("exiting")
