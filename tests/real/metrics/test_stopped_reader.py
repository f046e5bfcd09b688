"""A read for the metrics that is still queued when its client stops does not log an error."""

import logging

import coord
from coord._backends.metric_readers import ClientReader
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._logs import logs
from support.ports import free_addresses
from support.waiting import MAX_WAIT


def test_a_read_after_a_clean_stop_logs_nothing(caplog):
    caplog.set_level(logging.INFO, "coord")
    address = next(free_addresses())
    with (
        coord.Node("a", bind=address, peers={"a": address}, data_dir=None, registry=None),
        coord.connect(address) as client,
    ):
        caller = caller_of(client)
        reader = ClientReader(caller, caller.running_loop())
    reader._load(CoordinatorStore(caller), "report")
    logs.flush(MAX_WAIT)
    assert "Cannot read" not in caplog.text
