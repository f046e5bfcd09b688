"""A silent leader keeps leading if it only holds the GIL, and is replaced early if its process is stopped."""

from pathlib import Path

from support.member_processes import Group
from support.waiting import until

#: Long enough that a busy machine causes no election. A follower probes the leader after a fifth of the timeout.
TIMEOUT = (15.0, 30.0)
BUSY_SECONDS = 5.0


def test_a_busy_leader_stays_and_a_stopped_one_is_replaced(tmp_path: Path) -> None:
    with Group(tmp_path, forked=True, election_timeout=TIMEOUT, session_ttl=60.0) as group:
        leader = group.leader()
        leader.call("put", key="k", value=1)
        term = leader.call("status")["term"]
        leader.call("hold_interpreter", seconds=BUSY_SECONDS)
        assert [member.call("status")["term"] for member in group.alive] == [term] * 3
        assert leader.call("status")["role"] == "leader"
        witness = group.followers()[0]
        leader.pause()
        witness.call("put", key="k", value=2, timeout=60.0)
        until(
            lambda: f"replacing {leader.name}: the leader's process stands still" in witness.tail(),
            "the reason in the follower's log",
        )
        leader.resume()
        assert leader.call("entry", key="k", linearizable=True, timeout=60.0)[0] == 2
        assert leader.call("status")["role"] == "follower"
