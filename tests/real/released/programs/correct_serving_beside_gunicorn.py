"""Imports gunicorn without being its master, and relies on `serve=True` to start a handle that it never uses."""

import threading

import gunicorn.arbiter  # noqa: F401

import coord

here = coord.from_env(data_dir="shared", serve=True)
elected = threading.Event()
here.on_leader(lambda leadership: (elected.set(), leadership.stopping.wait()))
print("elected:", elected.wait(60))
print("exiting")
