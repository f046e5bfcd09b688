"""A member that has lost its group stops reporting holders."""

import pytest

import coord.testing
from coord._coordinator.coordinator import backend_of

pytestmark = pytest.mark.quick


def test_holders_are_reported_for_one_lease_of_an_outage():
    with coord.testing.Group(virtual=True) as group:
        group.leader()
        reader = backend_of(group["a"]).reader
        group["a"].election("cron").volunteer()
        group.run(2)
        before = reader.read()
        group.kill("b")
        group.kill("c")
        group.run(6)
        early = reader.read()
        assert not early.sample.gauges["coord_raft_has_leader",]
        assert early.led == ["election:cron"]
        group.run(5)
        late = reader.read()
        assert not late.led
        assert ("coord_shards_unowned",) not in late.sample.gauges
        assert late.sample.gauges["coord_locks_held",] == 0
        assert late.sample.gauges["coord_sessions",] == before.sample.gauges["coord_sessions",]
        group.restart("b")
        group.run(40)
        assert reader.read().led == ["election:cron"]
