"""The interface to the server that runs this process. Other packages import neither `gunicorn` nor `uwsgi`.

Under any other server, or without one, nothing is recognized and nothing is restricted.
"""

import signal

from coord._process import gunicorn, uwsgi

# Only gunicorn recycles a worker in a way that scheduled runs can postpone.
admits_run = gunicorn.admits_run
is_due_for_recycling = gunicorn.is_due_for_recycling
recycling_postponed = gunicorn.recycling_postponed
# Only uWSGI restricts threads.
check_thread_support = uwsgi.check_thread_support
scoped_start = uwsgi.scoped_start
starting_threads = uwsgi.starting_threads
# Only uWSGI's signal handlers can end a worker in the middle of its exit.
begin_exit = uwsgi.begin_exit
# Only uWSGI offers a hook in place of Python's exit.
at_skipped_exit = uwsgi.at_skipped_exit


def is_recognized() -> bool:
    """Return whether gunicorn or uWSGI runs this process, or the process that has forked it. Safe in a fork hook."""
    return uwsgi.is_host() or gunicorn.is_host()


def is_worker() -> bool:
    """Return whether this is a worker of gunicorn or uWSGI. The children of a uWSGI worker count too."""
    return uwsgi.is_worker() or gunicorn.is_worker()


def handles_requests() -> bool:
    """Return whether this is a worker, or will become one without a fork."""
    return uwsgi.handles_requests() or gunicorn.is_worker()


def serves_after_cancelled_startup() -> bool:
    """Return whether this worker would accept requests after it has cancelled the startup of a lifespan."""
    return gunicorn.is_live_asgi_worker()


def guard_boot() -> None:
    """If this worker is loading the application, make an uncaught temporary error of coord's end only this worker."""
    gunicorn.guard_boot()
    uwsgi.guard_boot()


def handles_sigterm() -> bool:
    return signal.getsignal(signal.SIGTERM) != signal.SIG_DFL or uwsgi.is_host()  # uWSGI's handler is in C
