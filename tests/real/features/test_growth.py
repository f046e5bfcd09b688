"""A call costs no more because the process has many other locks, watches or schedules, unless it is listed here.

`python tests growth --functions 5` prints the counts, and the functions that grow. These were the worker's linear
costs in 0.9.0, in thousands of bytecodes on Python 3.11. For comparison, an uncontended lock pair cost 5.4.

    number of handles                                 10     100   1,000
    Party.members()                                  3.3      30     590
    Shards.owners()                                   59     570   5,900
    adding and removing a shard item, as planner      80     220   1,400
    declaring and withdrawing a schedule              63     140   1,000
    job.trigger()                                     89     110     190

An idle member used about 25,000 bytecodes a second. Its metrics and its checks for problems added about 180 a second
for each lock, election, schedule, shard item or job key. A worker's metrics cost about 160 for each of its held or
awaited locks whenever it publishes them, which it does less often if that is expensive.
"""

import pytest

from real.features.growth import IDLE, SCENARIOS, measure

#: The costs that grow linearly, with the reason.
_LINEAR = {
    IDLE: "the metrics and the checks for problems visit every lock and record",
    "members()": "the result has every member",
    "owners()": "the result has every item",
    "another item": "the planner encodes the whole plan, and each worker decodes it",
    "another schedule": "the worker rebuilds its announcement, and then plans every schedule again",
    "trigger": "the caller reads the announcements to check that a worker serves the schedule",
}
#: A smaller count is raised to these before it is compared. On a busy machine, every sample may include a few loop
#: iterations for timers.
_FLOORS = {"worker": 3_000, "member": 10_000}
#: The same for an idle second, which may or may not include the work that is done every ten or twenty seconds.
_IDLE_FLOOR = 20_000


@pytest.mark.slow
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_costs_grow_no_faster_than_their_job_needs(tmp_path, scenario):
    rows = measure(tmp_path, scenario)
    assert rows["unrelated lock and put", "member"][0].total() > 1000, "the bytecodes are not counted"
    excessive = {}
    for (call, process), counts in rows.items():
        ten, hundred, thousand = totals = [each.total() for each in counts]
        floor = _IDLE_FLOOR if call == IDLE else _FLOORS[process]
        # Quadratic growth would be a factor of 100 from a hundred to a thousand.
        limit = 30 * max(hundred, floor) if call in _LINEAR else 3 * max(ten, floor)
        if thousand > limit:
            excessive[call, process] = totals, (counts[-1] - counts[0]).most_common(3)
    assert not excessive
