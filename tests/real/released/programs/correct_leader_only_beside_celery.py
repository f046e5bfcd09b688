"""Skips a `leader_only` call while another coordinator leads, in a program that imports Celery only to send tasks."""

import celery

import coord

app = celery.Celery("tasks", broker="memory://")

worker = coord.open(data_dir="shared", registry=None)
with worker, worker.election("leader").lead(), coord.open(data_dir="shared", registry=None) as web:
    print(web.leader_only("leader")(lambda: "ran")())
    print("exiting")
