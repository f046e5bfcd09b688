"""Declares a schedule in UTC before Celery's configuration is complete. The later settings and handlers still apply."""

from celery import Celery

import coord
import coord.contrib.celery

here = coord.from_env(data_dir="shared")
app = Celery("tasks")
coord.contrib.celery.serve(app, here)
report = here.schedule("report", "0 2 * * *")(lambda: None)


@app.on_after_configure.connect
def add_periodic_tasks(sender, **details):
    print("configured")


app.config_from_object({"timezone": "Etc/UTC"})
print(app.conf.timezone, report.next_due().hour)
print("exiting")
