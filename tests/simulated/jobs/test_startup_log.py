"""The log shows the time zone and the next run of each schedule once, however many workers start."""

from coord._extensions.jobs import startup_log
from coord._logs import logs
from simulated.jobs.deployment import NOON
from support.waiting import MAX_WAIT


def test_one_worker_lists_each_schedule_up_to_a_limit(deploy, caplog, monkeypatch):
    caplog.set_level("INFO", "coord.jobs")
    monkeypatch.setattr(startup_log, "_LISTED_MAX", 3)
    with deploy(NOON + 1) as site:
        for node in site.running().values():
            for number in range(6):
                node.schedule(f"listed{number}", "0 2 * * *", tz="Asia/Tokyo")(lambda: None)
        site.group.run(10)
    logs.flush(MAX_WAIT)
    counts = [caplog.text.count(f"'listed{number}' (0 2 * * *, Asia/Tokyo)") for number in range(6)]
    assert counts == [1, 1, 1, 0, 0, 0]
    assert caplog.text.count("02:00:00+09:00") == 3 and caplog.text.count("Further schedules") == 1
