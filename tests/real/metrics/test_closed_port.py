"""Only the member's process serves the metrics port, so a worker warns if that process has no port."""

import pytest

import coord
from coord.metrics.shared import member_has_port
from support.ports import free_port
from support.slow import slow
from support.waiting import until


@pytest.mark.parametrize("mode", ["thread", *slow("process")])
def test_a_worker_warns_while_a_script_without_the_port_runs_the_member(tmp_path, caplog, mode):
    port = free_port()
    with (
        coord.open(data_dir=tmp_path, mode=mode) as script,
        coord.open(data_dir=tmp_path, mode=mode, metrics=port, registry=None),
    ):
        until(lambda: f"metrics={port} has no effect" in caplog.text, "the warning")
        script.stop()
        until(lambda: member_has_port(str(tmp_path)), "the worker's takeover")
    assert caplog.text.count("has no effect") == 1
