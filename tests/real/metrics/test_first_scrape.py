"""The first scrape is complete: it covers all job records, and the leader of a new election."""

import pytest
from prometheus_client import CollectorRegistry

import coord
from support.node_group import STEADY
from support.waiting import until


@pytest.mark.parametrize("start", [coord.Node, coord.open])
def test_a_new_member_reports_a_failing_job(start, tmp_path, monkeypatch):
    monkeypatch.setattr("coord._reporting.job_index._DECODED_MAX", 1)
    settings = {"data_dir": tmp_path, "options": STEADY} | ({"mode": "thread"} if start is coord.open else {})
    with start("a", registry=None, **settings) as here:
        with pytest.raises(ZeroDivisionError):
            here.once("report", key="1")(lambda: 1 / 0)()
        here.once("charge", key="model")(lambda: None)()
        record = here.config["coord/once/charge/model"]
        for batch in range(10):
            with here.config.transaction() as change:
                for number in range(100):
                    change.put(f"coord/once/charge/{batch}-{number}", record)
    registry = CollectorRegistry()
    with start("a", registry=registry, **settings) as here:
        here.config["caught up"] = True
        samples = [sample for family in registry.collect() for sample in family.samples]
        assert sum(sample.value for sample in samples if sample.name == "coord_job_consecutive_failures") == 1


def test_a_new_election_has_a_leader_as_soon_as_a_worker_leads(tmp_path, monkeypatch):
    monkeypatch.setattr("coord.metrics.shared._INTERVAL_SECONDS", 3600)  # the member's next periodic write
    registry = CollectorRegistry()
    labels = {"group": "coord", "node": "a", "name": "poller"}
    with coord.open("a", data_dir=tmp_path, options=STEADY, mode="thread", registry=registry) as here:
        here.election("poller").volunteer()
        until(lambda: registry.get_sample_value("coord_election_is_leader", labels), "the worker leads")
        assert registry.get_sample_value("coord_election_has_leader", labels) == 1
