"""Hides gunicorn's objects from a heap scan, as `gc.freeze` does in applications that use it to share memory."""

import gc


def pre_fork(server, worker):
    gc.freeze()
