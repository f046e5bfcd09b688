"""The scenarios of `test_tooz.py`. They share one process, because importing tooz takes longer than most of them."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest
from tooz import coordination

import coord
from real.contrib import tooz_failures
from support.ports import free_addresses

Start = Callable[[str], Any]


@contextmanager
def group() -> Iterator[Start]:
    """Yield a function that starts a tooz coordinator with the given member id, on a single-member group."""
    address = next(free_addresses())
    started: list[Any] = []

    def start(name: str) -> Any:
        made = coordination.get_coordinator(f"coord{address.removeprefix('tcp')}/jobs", name.encode())
        made.start()
        started.append(made)
        return made

    with coord.Node("a", bind=address, peers={"a": address}, data_dir=None, group="jobs", registry=None):
        yield start
        # In parallel, because tooz takes a second to stop each coordinator.
        with ThreadPoolExecutor(len(started)) as pool:
            list(pool.map(lambda each: each.stop(), [each for each in started if each.is_started]))


def outcome(result: Any) -> str:
    try:
        result.get(60)
    except coordination.GroupNotCreated:
        return "no group"
    except coordination.GroupNotEmpty:
        return "not empty"
    return "done"


def joining_and_deleting_a_group_exclude_each_other(start: Start) -> None:
    one, other = start("one"), start("other")
    seen = set()
    for _ in range(30):
        one.create_group(b"g").get()
        # The calls race, because each coordinator runs its call on its own thread.
        joining, deleting = one.join_group(b"g"), other.delete_group(b"g")
        came = (outcome(joining), outcome(deleting))
        seen.add(came)
        if came[1] == "not empty":
            assert one.get_members(b"g").get() == {b"one"}
            one.leave_group(b"g").get()
            one.delete_group(b"g").get()
    assert seen <= {("done", "not empty"), ("no group", "done")}


def another_member_leads_when_the_leader_stops(start: Start) -> None:
    one, other = start("one"), start("other")
    elected: list[bytes] = []
    one.create_group(b"g").get()
    with ThreadPoolExecutor(1) as pool:  # its thread outlives the stop, which must not wait for it
        for each in (one, other):
            each.watch_elected_as_leader(b"g", lambda event: elected.append(event.member_id))
            pool.submit(each.run_watchers).result()
        assert elected == [b"one"] and other.get_leader(b"g").get() == b"one"
        one.stop()
    other.run_watchers()
    assert elected == [b"one", b"other"] and other.get_leader(b"g").get() == b"other"


def a_broken_lock_can_be_acquired_by_another_member(start: Start) -> None:
    drivers = start("one"), start("other")
    for name in (b"l", b"long/" * 1000):
        one, other = (driver.get_lock(name) for driver in drivers)
        assert one.acquire() and one.is_still_owner()
        assert not other.acquire(blocking=False)
        assert other.break_() and other.acquire(timeout=60)
        assert not one.is_still_owner() and not one.release()
        assert other.is_still_owner() and other.release()


def a_lock_that_cannot_be_checked_is_not_kept(start: Start) -> None:
    one, other = start("one").get_lock(b"l"), start("other").get_lock(b"l")
    broken, asked = one._broken, []

    def fail_after_the_grant() -> int:
        asked.append(broken())
        if len(asked) == 2:
            raise coord.Unavailable("no answer")
        return asked[-1]

    one._broken = fail_after_the_grant
    with pytest.raises(coordination.ToozConnectionError, match="no answer"):
        one.acquire()
    assert other.acquire(blocking=False)


def concurrent_joins_race_with_a_deletion(start: Start) -> None:
    members = [start(f"m{number}") for number in range(12)]
    members[0].create_group(b"g").get()
    joining = [member.join_group(b"g", number) for number, member in enumerate(members)]
    deleting = start("other").delete_group(b"g")
    came = [outcome(result) for result in [*joining, deleting]]
    joined = {f"m{number}".encode(): number for number, result in enumerate(came[:-1]) if result == "done"}
    if came[-1] == "not empty":
        assert members[0].get_members_with_capabilities(b"g").get() == joined
    else:
        assert not joined


def errors_are_translated(start: Start) -> None:
    here = start("one")
    assert here.heartbeat() > 0
    with pytest.raises(coordination.ToozConnectionError, match="localhost:1"):
        coordination.get_coordinator("coord://localhost:1?timeout=0.5", b"two").start()
    with pytest.raises(coordination.ToozError, match="timeout must be a number of seconds, got 'soon'"):
        coordination.get_coordinator("coord://localhost:1?timeout=soon", b"two").start()
    here.stop()
    with pytest.raises(Exception, match="not running"):
        here.heartbeat()


def calls_fail(start: Start) -> None:
    one, other = start("one"), start("other")
    for scenario in tooz_failures.SCENARIOS:
        scenario(one, other)


if __name__ == "__main__":
    for scenario in (
        joining_and_deleting_a_group_exclude_each_other,
        another_member_leads_when_the_leader_stops,
        a_broken_lock_can_be_acquired_by_another_member,
        a_lock_that_cannot_be_checked_is_not_kept,
        concurrent_joins_race_with_a_deletion,
        errors_are_translated,
        calls_fail,
    ):
        with group() as start:
            scenario(start)
