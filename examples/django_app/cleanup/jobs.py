"""Scheduled jobs. coord imports the `jobs` module of each installed app, and closes a job's database connections."""

import os

from django.contrib.sessions.models import Session

from coord.contrib.django import here


@here.schedule("sessions/clear", 5)  # every 5 seconds; or "0 2 * * *", tz="Europe/Berlin"
def clear_sessions(due):
    deleted, _ = Session.objects.filter(expire_date__lt=due).delete()
    here.config["sessions/cleared"] = {"due": due.isoformat(), "deleted": deleted}
    print(f"worker {os.getpid()} ran the job for {due.isoformat()}", flush=True)
