"""A WSGI application that declares a schedule at import. It gets no requests, so its workers never use `here`."""

import os
from wsgiref.simple_server import demo_app as application  # noqa: F401

import coord
from real.jobs.schedules import worker

worker.set_up()
here = worker.open_coordinator(coord, on_fork="attach")
worker.declare(here, worker.job)
os.register_at_fork(after_in_child=lambda: worker.record("ready"))
