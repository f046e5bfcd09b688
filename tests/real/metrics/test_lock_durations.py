"""Lock durations are measured from the application's calls, even if the background thread was idle until then."""

import time

import prometheus_client
import pytest

import coord
from coord._platform.clock import clock
from support.waiting import until


@pytest.mark.parametrize("entry_point", [coord.Node, coord.open])
def test_idle_time_is_not_moved_from_the_hold_to_the_wait(entry_point, tmp_path):
    registry = prometheus_client.CollectorRegistry()

    def value(metric):
        return registry.get_sample_value(f"coord_named_lock_{metric}", {"group": "coord", "node": "a", "name": "x"})

    waited = held = 0.0
    with entry_point("a", data_dir=tmp_path, registry=registry) as here:
        for _ in range(3):
            time.sleep(0.05)
            asked = clock()
            with here.lock("x"):
                granted = clock()
                time.sleep(0.05)
                waited, held = waited + granted - asked, held + clock() - granted
        until(lambda: value("hold_seconds_count") == 3, "the holds are published")
        assert value("wait_seconds_sum") <= waited
        assert value("hold_seconds_sum") >= held
