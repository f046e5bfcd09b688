"""A gunicorn configuration that lets a test direct each worker of the application in docs/operations/fixed-machines.md.

gunicorn gives a request to any worker, so each worker also takes commands on a Unix socket named after its process id.
"""

import contextlib
import functools
import json
import os
import socketserver
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import prometheus_client

import coord
from support.waiting import MAX_WAIT

JOBS = REPORT, BILLING, IMPORT = "reports/nightly", "billing", "import"


class PlannedError(Exception):
    pass


def _job(started, fail):
    started.set()
    if fail.result():
        raise PlannedError


def _failing_hook(leadership, reason):
    raise PlannedError


class Commands:
    """Each public method is a command. Arguments and results are JSON."""

    def __init__(self, here):
        self._here = here
        self._threads = ThreadPoolExecutor()
        self._jobs = {name: here.once(name, key=lambda: self._period, retry=0)(_job) for name in JOBS}
        self._period = None
        self._election = functools.cache(here.election)
        self._pending = {}

    def status(self):
        """Return the member's status, once the member has applied all committed writes."""
        self._here.config.get("requests", linearizable=True, timeout=MAX_WAIT)
        status = self._here.status()
        return {"leader": status.leader, "term": status.term}

    def put(self, key, size, count):
        for _ in range(count):
            self._here.config.put(key, "x" * size, timeout=MAX_WAIT)

    def put_in_vain(self, key):
        with contextlib.suppress(coord.OutcomeUnknown, coord.Unavailable):
            self._here.config.put(key, "", timeout=0.1)
            raise AssertionError("The write succeeded without a majority.")

    def transfer_leadership(self, to):
        while self.status()["leader"] != to:
            # On an overloaded machine, another member may win the election.
            with contextlib.suppress(coord.Unavailable):
                self._here.cluster.transfer_leadership(to)

    def request_lock(self, name, ttl=None):
        self._pending[name] = self._threads.submit(self._here.lock(name, ttl=ttl, fenced=True).acquire)

    def wait_for_lock(self, name):
        self._pending[name].result()

    def release(self, name):
        self._pending.pop(name).result().release()

    def wait_for_loss(self, name):
        self._pending.pop(name).result().lost.wait()

    def waiters(self, name):
        return len(self._here.lock(name).describe().waiting)

    def start_job(self, name, period):
        self._period = period
        started, fail = threading.Event(), Future()
        self._pending[name] = fail, self._threads.submit(self._jobs[name], started, fail)
        started.wait()

    def end_job(self, name, failed):
        fail, call = self._pending.pop(name)
        fail.set_result(failed)
        with contextlib.suppress(PlannedError):
            call.result()

    def schedule(self, name, seconds):
        self._here.schedule(name, seconds)(lambda: None)

    def is_scheduled(self, name):
        return bool(self._here.config.items(f"coord/schedule/{name}/"))

    def abandon_schedule(self, name, due):
        value = {"when": 3600, "tz": "UTC", "since": due - 1, "next": due, "renewed": due - 1}
        self._here.config.put(f"coord/schedule/{name}/0", value, timeout=MAX_WAIT)

    def volunteer(self, name):
        self._election(name).volunteer()

    def is_leader(self, name):
        return self._election(name).is_leader

    def resign(self, name, hook_fails):
        if hook_fails:
            self._election(name).on_revoked(_failing_hook)
        assert self._election(name).resign()


class _Handler(socketserver.StreamRequestHandler):
    def handle(self):
        name, *arguments = json.loads(self.rfile.readline())
        self.wfile.write(json.dumps(getattr(self.server.commands, name)(*arguments)).encode())


def on_starting(server):
    """With --preload, run the member in the master, as in an application that uses coord at import time."""
    if server.cfg.preload_app:
        sys.modules["app"].here.start()


def post_worker_init(worker):
    """gunicorn calls this in each worker, after the application is loaded."""
    application, metrics = worker.wsgi, prometheus_client.make_wsgi_app()

    def route(environ, start_response):
        return (metrics if environ["PATH_INFO"] == "/metrics" else application)(environ, start_response)

    worker.wsgi = route
    path = Path(os.environ["COORD_DATA_DIR"]).with_name(str(os.getpid()))
    server = socketserver.UnixStreamServer(str(path), _Handler)
    server.commands = Commands(sys.modules["app"].here)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    path.rename(path.with_suffix(".worker"))  # the test waits for this name
