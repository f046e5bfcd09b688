"""Registers and decisions keep working while the group's leader hangs, but the config map waits for a new leader.

The example uses a simulated group, so that it can pause the leader. That group is private to this process. In an
application, call `register` and `decide` on the result of `coord.from_env(data_dir="shared")`.
"""

import coord
from coord.testing import Group

with Group(virtual=True) as group:  # three members in this process; yours would be three processes
    one, other = group.followers()
    print("ticket", one.register("tickets").increment())

    group.pause(group.leader())
    print("the leader hangs")
    print("ticket", other.register("tickets").increment(timeout=0.1))
    winners = {node.decide("jobs/report", node.name, timeout=0.1) for node in (one, other)}
    print("the first one has the job:", winners == {one.name})
    try:
        one.config.put("greeting", "hello", timeout=0.1)
    except coord.OutcomeUnknown:
        print("the map has not answered yet")
