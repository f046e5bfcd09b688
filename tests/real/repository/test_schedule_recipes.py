"""Runs the schedules of integrations.md that enqueue a Django task and that report to Sentry, in several workers."""

# ruff: noqa: F811

import gzip
import json
import re
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from real.repository.guide_programs import console, here, host, snippet, start, write_coordination  # noqa: F401
from support.waiting import MAX_WAIT, until

DJANGO_WORKER = """
import sys
sys.path.insert(0, ".")
import django
from django.conf import settings
settings.configure(BASE_DIR=".", COORD={"data_dir": "shared"}, INSTALLED_APPS=["coord.contrib.django", "shop"])
django.setup()
from coord.contrib.django import here
"""


def test_one_worker_enqueues_the_task_for_each_due_time(console):
    pytest.importorskip("django")
    Path("shop").mkdir()
    changes = {'"0 2 * * *"': "1", "due.date()": "due"}
    Path("shop/jobs.py").write_text(snippet("integrations", "django.tasks", changes))
    workers = [console(DJANGO_WORKER) for _ in range(2)]
    for worker in workers:
        worker.send("here.start()")

    def days():
        return re.findall(r"sending the invoices for (\S+)\n", "".join(worker.output for worker in workers))

    until(lambda: len(days()) >= 3, "three tasks have run")
    sent = days()
    assert len(set(sent)) == len(sent)


class Sentry(HTTPServer):
    """Collects the check-ins that the SDK sends."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Envelopes)
        self.check_ins = []
        #: Seconds by which the response to a run's start is late. The SDK sends nothing else meanwhile.
        self.delay = 0

    def statuses(self):
        return [check_in["status"] for check_in in self.check_ins]


class Envelopes(BaseHTTPRequestHandler):
    def do_POST(self):
        body = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.check_ins += [item for item in map(json.loads, body.splitlines()) if "check_in_id" in item]
        if self.server.statuses()[-1:] == ["in_progress"]:
            time.sleep(self.server.delay)
        self.send_response(200)
        self.end_headers()


@pytest.fixture
def sentry():
    pytest.importorskip("sentry_sdk")
    with Sentry() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def monitored_worker(sentry, work):
    """Return a program whose job runs the statement `work`. The job is due now, and next in a very long time."""
    write_coordination()
    changes = {
        "WHEN, tz=ZONE": "3 * 10**8, immediately=True, retry=0.1",
        'print("sending the report for", due)': work,
    }
    return f"""
import os, sys, sentry_sdk
sys.path.insert(0, ".")
sentry_sdk.init(
    "http://key@127.0.0.1:{sentry.server_port}/1",
    http_proxy="",
    auto_enabling_integrations=False,
    shutdown_timeout={MAX_WAIT},
    _experiments={{"transport_compression_algo": "gzip"}},
)
{snippet("integrations", "sentry_sdk.monitor", changes)}
"""


def test_sentry_gets_one_check_in_for_each_attempt(sentry, here, console):
    code = monitored_worker(sentry, "assert here.counter('attempts').add() > 1")
    workers = [console(code) for _ in range(2)]
    for worker in workers:
        worker.ask("here.start()")
    until(lambda: "ok" in sentry.statuses(), "the retry succeeds")
    for worker in workers:
        worker.wait()
    assert sentry.statuses() == ["in_progress", "error", "in_progress", "ok"]
    first, failed, second, done = (check_in["check_in_id"] for check_in in sentry.check_ins)
    assert first == failed != second == done
    assert sentry.check_ins[0]["monitor_slug"] == "nightly-report"
    assert sentry.check_ins[0]["monitor_config"]["schedule"] == {"type": "crontab", "value": "0 2 * * *"}


#: Exits without Python's exit handlers, as uvicorn does.
ABRUPT_EXIT = "here.start()\ninput()\nstopping.set()\nhere.stop()\nos._exit(0)"


@pytest.mark.parametrize("ending", [ABRUPT_EXIT, "here.start()\ninput()\nstopping.set()"], ids=["abrupt", "ordinary"])
def test_sentry_gets_the_result_of_a_run_that_ends_during_a_shutdown(sentry, start, ending):
    sentry.delay = 1.5
    code = monitored_worker(sentry, "stopping.wait(); time.sleep(0.3)")
    worker = start(f"import threading, time\nstopping = threading.Event()\n{code}{ending}")
    until(sentry.statuses, "the run starts")
    worker.send()
    worker.wait()
    assert sentry.statuses() == ["in_progress", "ok"]
