"""Tells the test which processes are gunicorn's workers."""


def post_worker_init(worker):
    from serving.application import note

    note("worker")
