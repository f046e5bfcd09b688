"""The mounted dashboard shows and operates jobs that another coordinator serves."""

import threading

import pytest

from coord._reporting import work_problems as work
from real.dashboard.viewer import Viewer, declare_failing_once
from support.waiting import MAX_WAIT, until

# A shared group would report the abandoned elections of earlier tests as problems.
pytestmark = [pytest.mark.not_on("aio"), pytest.mark.new_group]


def test_a_failing_job_is_found_paused_and_run_again(entry, here, connect):
    viewer, calls = Viewer.of(here), declare_failing_once(connect("celery"), "bills/send")
    report = viewer.await_problems(("failing", "bills/send"))
    assert "the disk is full" in report["problems"][0]["text"]
    assert (report["backend"] == "members") != entry.is_external
    assert "raise OSError" in viewer.get("job.json", name="bills/send")["attempts"][0]["traceback"]

    # A request that has timed out may have taken effect, and its repetition is then a conflict.
    until(lambda: viewer.act("pause", "bills/send", reason="audit", duration=3600).status_code in (200, 409))
    pause = viewer.await_state("bills/send", "paused")["pause"]
    assert (pause["by"], pause["reason"]) == ("ada", "audit")
    until(lambda: "paused by ada in the meantime (audit)" in viewer.act("pause", "bills/send").text)
    until(lambda: viewer.act("resume", "bills/send", since=pause["since"]).is_success)

    viewer.run("bills/send")
    assert [run["state"] for run in viewer.await_state("bills/send", "scheduled")["runs"]] == ["failed", "done"]
    assert viewer.get("job.json", name="bills/send")["attempts"][0]["triggered_by"] == "ada"
    assert viewer.run("bills/send")["completed"] and len(calls) == 2
    viewer.await_problems()


def test_a_cancellation_names_its_run(here, connect):
    viewer, shown = Viewer.of(here), [None]

    @connect("celery").once("export", key="unused")
    def export():
        shown.append(viewer.await_run("export", other_than=shown[-1]))
        if len(shown) == 3:
            until(lambda: "has already ended" in viewer.act("cancel", "export", run=shown[1]).text)

    assert [export.run(key=key).outcome for key in "12"] == ["ran", "ran"]


def test_only_waiting_for_a_lock_is_a_problem(here, connect, monkeypatch):
    monkeypatch.setattr(work, "LONG_WAIT_SECONDS", 0.0)
    viewer, other = Viewer.of(here), connect("other")

    def wait_for_lock():
        with other.lock("printer/1", timeout=MAX_WAIT):
            pass

    def campaign():
        with other.election("boss").lead(MAX_WAIT):
            pass

    waiters = [threading.Thread(target=wait_for_lock), threading.Thread(target=campaign)]
    with here.lock("printer/1"), here.election("boss").lead(MAX_WAIT):
        for waiter in waiters:
            waiter.start()
        until(lambda: [one["queue_count"] for one in viewer.get("report.json").get("elections", ())] == [1])
        text = viewer.await_problems(("lock wait", "printer/1"))["problems"][0]["text"]
        assert text.startswith("other has waited") and here.name in text
        if "sessions" in (report := viewer.get("report.json")):  # etcd lists none
            counts = {
                row["owner"]: (row["locks_held"], row["locks_awaited"], row["requests"]) for row in report["sessions"]
            }
            assert (counts[here.name], counts["other"]) == ((1, 0, 2), (0, 1, 2))
    for waiter in waiters:
        waiter.join()
