"""The pages without a login show no error message and no config key, unlike the mounted dashboard."""

from contextlib import suppress

import httpx
import pytest

from coord._consensus.names import update_lock
from coord._reporting import work_problems
from coord.metrics import http
from real.conformance.holds import in_thread
from real.dashboard.viewer import YEARLY, Viewer, patient_actions  # noqa: F401
from support.schedule_sets import PAST
from support.waiting import MAX_WAIT, until

pytestmark = [pytest.mark.not_on("aio"), pytest.mark.new_group]

JOBS = "backup", "charge", "reports"
PATHS = "/report.json", "/jobs.json", "/metrics", "/readyz", *(f"/job.json?name={name}" for name in JOBS)


def fail(*arguments):
    raise OSError("secret-message")


def declare_failing_work(worker):
    worker.schedule("backup", YEARLY, attempts=1, immediately=True)(lambda due: fail())
    worker.schedule_set("reports", attempts=1)(lambda item, due: fail()).set("monthly", PAST)
    for order in "1", "2", "3":
        with suppress(OSError):
            worker.once("charge", key=order)(lambda: fail())()
    worker.on_leader(lambda leadership: fail())
    worker.config["secret-prefix/secret-key"] = 1
    worker.shards("sync", prefix="secret-prefix/").on_assigned(lambda shard: fail())


def test_only_the_mounted_dashboard_shows_messages_and_config_keys(here, connect, monkeypatch):
    monkeypatch.setattr(work_problems, "LONG_WAIT_SECONDS", 0.0)
    worker, mounted = connect("worker"), Viewer.of(here)
    anonymous = Viewer(httpx.Client(transport=httpx.WSGITransport(http.wsgi(here)), base_url="http://shop.test"))
    declare_failing_work(worker)
    failing = [*JOBS, "election 'leader'", "shards 'sync'"]

    def problems(viewer, queue):
        listed = [one for one in viewer.get("report.json")["problems"] if one["kind"] in ("failing", "lock wait")]
        texts = {one["name"]: one["text"] for one in listed}
        return texts.keys() == {*failing, queue} and texts

    def wait_in_queue():
        with worker.lock(queue, timeout=MAX_WAIT):
            pass

    queue = update_lock("secret-counter")
    with here.lock(queue):
        waiter = in_thread(wait_in_queue)
        texts = until(lambda: problems(anonymous, "update:*"), "the problems without a login", interval=0.1)
        assert all(texts[name].endswith(": OSError") for name in failing), texts
        for path in PATHS:
            response = anonymous.client.get(path)
            assert "secret" not in response.text, path
            assert not path.startswith("/job") or '"OSError"' in response.text, path

        texts = until(lambda: problems(mounted, queue), "the problems of the dashboard", interval=0.1)
        assert all(texts[name].endswith(": OSError('secret-message')") for name in failing), texts
        assert "for item secret-prefix/secret-key" in texts["shards 'sync'"]
        assert all("secret-message" in mounted.client.get(path).text for path in PATHS if ".json" in path)
    waiter.result(MAX_WAIT)
    worker.stop()
