"""Tells the test which processes are gunicorn's workers."""

import gc


def post_worker_init(worker):
    from serving.application import note

    note("worker")


def pre_fork(server, worker):
    gc.freeze()  # a common way to share memory, which hides gunicorn's objects from a heap scan
