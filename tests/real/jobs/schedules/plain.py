"""A worker process without a web server."""

import signal

import coord
from real.jobs.schedules import worker

worker.set_up()
# The threads inherit the mask, so only `sigwait` receives the signal.
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
with worker.open_coordinator(coord) as here:
    worker.declare(here, worker.job)
    signal.sigwait([signal.SIGTERM])
