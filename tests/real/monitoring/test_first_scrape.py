"""The first scrape of a process covers all job records, however many there are."""

import pytest
from prometheus_client import CollectorRegistry

import coord
from support.node_group import STEADY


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
