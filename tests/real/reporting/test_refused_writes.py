"""The commands and the workers report a problem while the store refuses writes, and clear it afterwards."""

import json
from contextlib import suppress

import pytest

import coord
from real.dashboard.viewer import patient_actions  # noqa: F401
from real.reporting import causes
from real.reporting.full_stores import refusing_writes
from real.reporting.sites import EMBEDDED, ETCD, POSTGRESQL, set_thresholds
from support.waiting import until


def listed(report):
    return [(one["kind"], one["severity"], one["scope"]) for one in report.get("problems", ())]


@pytest.mark.parametrize("backend", [POSTGRESQL, ETCD])
def test_commands_report_the_full_store_instead_of_a_job_without_any_worker(site, monkeypatch):
    causes.abandoned_schedule(site, monkeypatch).observer.stop()
    with refusing_writes(site):
        until(lambda: listed(site.status()) == [("writes", "critical", "group")], "only the store's problem")
        until(lambda: site.run("doctor").returncode == 1, "a failed check")
    until(lambda: listed(site.status()) == [("unserved", "warning", "group")], "only the job's problem")


@pytest.mark.parametrize("backend", [POSTGRESQL])
def test_the_trial_write_leaves_no_row(site, postgres):
    site.join("web").stop()
    count = f"SELECT count(*) FROM coord.log WHERE group_name = '{site.group}'"
    before = postgres.ask(count, "one")
    assert site.status()["problems"] == []
    assert postgres.ask(count, "one") == before


@pytest.mark.parametrize("backend", [POSTGRESQL])
def test_a_worker_names_the_servers_error_until_it_can_write(site):
    web = site.join("web")

    def problems():
        with suppress(coord.CoordError):
            web.config.put("flag", 1, timeout=0.1)
        return {one["kind"]: one["text"] for one in json.loads(web.health().report())["problems"]}

    with refusing_writes(site):
        until(lambda: "No space left" in problems().get("writes", ""), "the server's error")
    until(lambda: not problems(), "the recovery")


@pytest.mark.parametrize("backend", [POSTGRESQL])
def test_a_read_only_primary_gets_a_remedy_that_applies(site):
    site.address += "?options=-c%20default_transaction_read_only%3Don"
    assert "turn off default_transaction_read_only" in " ".join(site.run("doctor").stdout.split())


@pytest.mark.parametrize("backend", [EMBEDDED])
def test_a_worker_lists_writes_that_fail_for_an_unknown_cause(site, monkeypatch):
    web = site.join("web")
    web.config["flag"] = 0
    set_thresholds(monkeypatch, _SPAN_SECONDS=0.0)

    def problems():
        with suppress(coord.CoordError):
            web.config.put("flag", 1, timeout=0.1)
        return listed(json.loads(web.health().report()))

    with monkeypatch.context() as broken:
        broken.setattr("coord._client.proposals.Proposal.may_be_sent", lambda proposal: False)
        until(lambda: problems() == [("writes", "warning", "process")], "the failed writes")
    until(lambda: not problems(), "the recovery")
