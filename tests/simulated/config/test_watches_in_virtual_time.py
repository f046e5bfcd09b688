"""Retries of a watch, and the end of a leader's iteration, need no thread of their own."""

from unittest import mock

import pytest

import coord
from coord._features.calls.local_view import LocalView
from coord.testing import Group

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_watch_retries_until_it_opens_or_its_member_stops(is_stopped):
    with Group(members=1, virtual=True) as group:
        here = group.leader()
        here.config["flag"] = True
        events = []
        ends = []
        with mock.patch.object(LocalView, "watch", side_effect=coord.Unavailable("The member is loading.")):
            here.config.watch("flag", callback=events.append, on_end=ends.append, retry=True)
            group.run(5)
        if is_stopped:
            here.stop()
        group.run(5)
        assert [event.key for event in events] == ([] if is_stopped else ["flag"])
        assert [type(error) for error in ends] == ([coord.ClosedError] if is_stopped else [])


def test_a_partition_ends_the_iteration_of_a_leader():
    with Group(members=3, virtual=True) as group:
        here = group.leader()

        def work(leadership):
            with here.config.watch("requests/") as events:
                group.partition([here])
                with pytest.raises(coord.LeadershipLost):
                    next(events)
            group.heal()
            raise SystemExit  # a return would start another campaign

        with pytest.raises(SystemExit):
            here.election("leader").run(work)
