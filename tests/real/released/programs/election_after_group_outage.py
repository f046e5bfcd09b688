"""Tests a failover with the test kit. After an outage of the whole group, the former leader resumes."""

import logging

import coord.testing

logging.getLogger("coord").setLevel(logging.ERROR)
with coord.testing.Group(virtual=True, seed=1) as group:
    active = group["a"].election("work")
    active.volunteer()
    group.wait_until(lambda: active.is_leader)
    group["b"].election("work").volunteer()
    group.run(1)
    group.partition("a", "b", "c")
    group.run(15)
    group.partition(["a", "c"], ["b"])
    group.run(8)
    print("the former leader leads:", active.is_leader)
    group.heal()
    print("exiting")
