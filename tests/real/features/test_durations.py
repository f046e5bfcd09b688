"""Every duration of the public API accepts a `timedelta`, and `tz` accepts a time zone object."""

import asyncio
import inspect
import re
from datetime import UTC, timedelta, timezone
from functools import partial
from typing import get_type_hints
from zoneinfo import ZoneInfo

import pytest

import coord
import coord.aio
import coord.testing
from coord._extensions.jobs.definition import DECLARED
from support.public_parameters import parameters
from support.waiting import MAX_WAIT, until

PARAMETERS = parameters(coord) | parameters(coord.aio) | parameters(coord.testing)
#: Constructors that only coord calls, and numbers that are not durations.
EXEMPT = re.compile(
    r"(aio\.)?(Entry|Hold|Holder|Lead|Leader|LeaderChange|LockInfo|Member|RegisterUnknown|Status|TransactionStatus"
    r"|(Distributed|ThreePhase)?Transaction|WaiterInfo|Watch)\(|.*\((value|argument|fn|loss|clock_drift)\)"
)
DURATIONS = sorted(label for label, kind in PARAMETERS.items() if "float" in kind and not EXEMPT.match(label))
NEGATIVE = timedelta(seconds=-1)


async def done(result):
    return await result if inspect.iscoroutine(result) else result


async def entered(manager):
    if hasattr(manager, "__aenter__"):
        async with manager:
            return
    with manager:
        return


async def nothing(*arguments):
    pass


def job(here, name="job"):
    return here.schedule(name, "@yearly", replace=True)(nothing if hasattr(here, "sync") else lambda: None)


def schedule_set(here):
    reports = here.schedule_set("reports", replace=True)(lambda item: None)
    getattr(reports, "sync", reports).set("item", "@yearly")
    return reports


async def acquire(here, **duration):
    lock = here.lock("lock")
    assert await done(lock.acquire(**duration))
    await done(lock.release())


async def leave(here, **duration):
    barrier = here.double_barrier("double", 1)
    assert await done(barrier.enter(MAX_WAIT))
    try:
        assert await done(barrier.leave(**duration))
    except coord.ConfigurationError:
        await done(barrier.leave(MAX_WAIT))
        raise


async def use_hold(method, here, **duration):
    with here.lock("held", ttl=MAX_WAIT) as hold:
        getattr(hold, method)(**duration)


async def wait_stopping(here, **duration):
    with here.election("election").lead() as leadership:
        await leadership.wait_stopping(**duration)


def election(here, **duration):
    if isinstance(here, coord.aio.Coordinator):
        return coord.aio.Election(here, here.sync.election("election"), **duration)
    return coord.Election(here, "election", **duration)


def shards(here, **duration):
    if isinstance(here, coord.aio.Coordinator):
        return coord.aio.Shards(None, here.sync.shards("shards", count=1), **duration)
    return coord.Shards(here, "shards", count=1, **duration)


async def put_in_transaction(here, **duration):
    change = here.config.transaction()
    change.put("k", 1, **duration)
    await entered(change)


def stop_another(here, **duration):
    other = coord.Node(registry=None)
    return (coord.aio.Coordinator(other) if hasattr(here, "sync") else other).stop(**duration)


async def start_another(here, **duration):
    other = coord.Node(registry=None)
    try:
        await done((coord.aio.Coordinator(other) if hasattr(here, "sync") else other).start(**duration))
    finally:
        other.stop()


#: Returns an instance of each class, for the sync and the async coordinator.
HANDLES = {
    "Coordinator": lambda here: here,
    "ConfigMap": lambda here: here.config,
    "Cluster": lambda here: here.cluster,
    "Session": lambda here: here.session,
    "Transactions": lambda here: here.transactions,
    "Register": lambda here: here.register("register"),
    "Counter": lambda here: here.counter("counter"),
    "Party": lambda here: here.party("party"),
    "Barrier": lambda here: here.barrier("barrier"),
    "DoubleBarrier": lambda here: here.double_barrier("double", 1),
    "Shards": lambda here: here.shards("shards", count=1),
    "Job": job,
    "AsyncJob": job,
    "ScheduleSet": schedule_set,
    "FenceGuard": lambda here: coord.FenceGuard,
}
#: A value for each required parameter, by name.
REQUIRED = {
    **{"key": "k", "name": "other", "prefix": "p/", "value": 1, "revision": 1, "version": 1, "ttl": MAX_WAIT},
    **{"when": "@yearly", "id": "5f3a9c0e12b7d481-17-3", "session": 1, "database": "unused.db", "fn": lambda value: 1},
    **{"address": "ipc:///nonexistent/member", "text": f"v1:{'0' * 32}:x:1:1:1:lock", "item": "item"},
}
#: The calls that need more setup than `HANDLES` and `REQUIRED` give. Each takes the coordinator and the duration.
CALLS = {
    "Lock": lambda here, **duration: entered(coord.Lock(here, "lock", **duration)),
    "Election": lambda here, **duration: entered(election(here, **duration).lead()),
    "Shards": shards,
    "Coordinator": lambda here, **duration: entered(coord.aio.Coordinator(coord.Node(registry=None), **duration)),
    "Coordinator.start": start_another,
    "Coordinator.stop": stop_another,
    "Coordinator.lock": lambda here, **duration: entered(here.lock("lock", **duration)),
    "Coordinator.locks": lambda here, **duration: entered(here.locks("first", "second", **duration)),
    "Coordinator.locked": lambda here, **duration: here.locked("lock", **duration)(lambda: None)(),
    "Coordinator.once": lambda here, **duration: here.once("once", key="k", on_busy="wait", **duration)(lambda: 1)(),
    "Coordinator.election": lambda here, **duration: entered(here.election("election", **duration).lead()),
    "Coordinator.shards": lambda here, **duration: here.shards("shards", count=1, **duration),
    "Coordinator.transaction": lambda here, **duration: entered(here.transaction(**duration)),
    "Cluster.add": lambda here, **duration: here.cluster.add(here.name, REQUIRED["address"], **duration),
    "ConfigMap.watch": lambda here, **duration: entered(here.config.watch(**duration)),
    "Party.watch": lambda here, **duration: entered(here.party("party").watch(lambda members: None, **duration)),
    "Election.lead": lambda here, **duration: entered(here.election("election").lead(**duration)),
    "Leadership.wait_stopping": wait_stopping,
    "Lock.acquire": acquire,
    "DoubleBarrier.leave": leave,
    "Hold.check": partial(use_hold, "check"),
    "Hold.renew": partial(use_hold, "renew"),
    "Transaction.put": put_in_transaction,
    "ConfigChanges.put": put_in_transaction,
}
#: These calls last as long as the duration, or require that much of the lease.
SHORT = {"Coordinator.wait", "Hold.check", "Leadership.wait_stopping"}
#: The tests at the end of this file cover these.
SEPARATE = re.compile(r"(aio\.)?(open|connect)\(|Options\(|RegisterUnknown\.|testing\.")


def split(label):
    return label.removeprefix("aio.").removesuffix(")").split("(")


async def call(here, label, value):
    target, parameter = split(label)
    if target in CALLS:
        return await done(CALLS[target](here, **{parameter: value}))
    kind, method = target.split(".")
    bound = getattr(HANDLES[kind](here), method)
    declared = inspect.signature(getattr(coord.Job, method) if "Job" in kind else bound).parameters
    required = {name: REQUIRED[name] for name, one in declared.items() if one.default is one.empty and name != "self"}
    result = await done(bound(**required | {parameter: value}))
    return result.result(MAX_WAIT) if method.endswith("_async") else result


@pytest.mark.parametrize("label", DURATIONS)
def test_the_annotation_allows_a_timedelta(label):
    target, parameter = split(label)
    if target == "Options":  # only type checkers see the full type of its fields
        assert f" {parameter}: _Seconds" in inspect.getsource(coord.options)
    else:
        assert "timedelta" in PARAMETERS[label]


@pytest.mark.parametrize("label", [label for label in DURATIONS if not SEPARATE.match(label)])
def test_a_timedelta_is_accepted_unless_it_is_negative(label, tmp_path):
    async def main():
        node = coord.Node(
            "a", bind=f"ipc://{tmp_path}/a", peers={"a": f"ipc://{tmp_path}/a"}, data_dir=None, registry=None
        )
        async with coord.aio.Coordinator(node) as wrapped:
            here = wrapped if label.startswith("aio.") else node
            assert await wrapped.wait_ready(MAX_WAIT)
            await wrapped.config.put("k", 1)
            with pytest.raises(coord.ConfigurationError, match=rf"^{split(label)[1]} is a negative timedelta"):
                await call(here, label, NEGATIVE)
            try:
                await call(here, label, timedelta(seconds=0.01 if split(label)[0] in SHORT else 60))
            except coord.Conflict, coord.MembershipError:
                pass  # the group has rejected the other arguments
            except coord.CoordError:
                if not re.search(r"transfer_leadership|Transactions\.resolve|end_session", label):
                    raise

    asyncio.run(main())


def test_every_other_duration_has_a_test():
    group = "after(seconds) run(seconds) followers(timeout) leader(timeout) lose_lock_now(timeout)"
    group += " wait_converged(timeout) wait_until(timeout)"
    assert {label for label in DURATIONS if SEPARATE.match(label)} == {
        *(f"{package}{name}(timeout)" for package in ("", "aio.") for name in ("open", "connect")),
        *(f"Options({name})" for name in OPTIONS),
        *(f"testing.Group.{name}" for name in group.split()),
        "testing.Group(delay)",
        "RegisterUnknown.resolve(timeout)",
    }


OPTIONS = {
    **{"heartbeat": 0.25, "election_timeout": (2, 4), "session_ttl": 20, "session_grace": 1},
    **{"transaction_grace": 2, "default_timeout": 3, "disk_stall_timeout": 4},
}


def test_options_store_seconds():
    spans = {name: timedelta(seconds=value) for name, value in OPTIONS.items() if name != "election_timeout"}
    options = coord.Options(**spans, election_timeout=(timedelta(seconds=2), timedelta(seconds=4)))
    assert options == coord.Options(**OPTIONS)
    assert get_type_hints(coord.Options)["session_ttl"] is float
    for name in ("clock_drift", "max_keys"):
        with pytest.raises(coord.ConfigurationError, match=name):
            coord.Options(**{name: timedelta(0)})
    with pytest.raises(coord.ConfigurationError, match="session_grace is a negative timedelta"):
        coord.Options(session_grace=NEGATIVE)


def test_entry_points(tmp_path):
    span, address = timedelta(seconds=MAX_WAIT), f"ipc://{tmp_path}/a"
    with coord.Node("a", bind=address, peers={"a": address}, data_dir=None, registry=None):
        for module in (coord, coord.aio):
            opened = partial(module.open, data_dir=tmp_path / "data", registry=None)
            for create in (partial(module.connect, address), opened):
                asyncio.run(entered(create(timeout=span)))
                with pytest.raises(coord.ConfigurationError, match="negative timedelta"):
                    create(timeout=NEGATIVE)


def test_a_call_that_starts_the_coordinator(tmp_path):
    here = coord.open(data_dir=tmp_path, lazy=True, registry=None)
    try:
        assert here.config.put("k", 1, timeout=timedelta(seconds=MAX_WAIT))
    finally:
        here.stop()


def test_the_test_kit():
    span = timedelta(seconds=MAX_WAIT)
    with coord.testing.Group(virtual=True, delay=timedelta(milliseconds=2)) as group:
        assert group.delay == 0.002
        group.delay = timedelta(milliseconds=1)
        assert group.delay == 0.001
        assert group.leader(span) not in group.followers(span)
        start, times = group.now, []
        group.after(timedelta(seconds=1), lambda: times.append(group.now))
        group.run(timedelta(seconds=2))
        assert [*times, group.now] == pytest.approx([start + 1, start + 2])
        hold = group["a"].lock("x").acquire()
        group.lose_lock_now("a", span)
        assert not hold.held()
        assert group.wait_converged(span)
        with pytest.raises(TimeoutError, match="after 1 s"):
            group.wait_until(lambda: False, timedelta(seconds=1))

        group["a"].register("r").set(0)
        group.partition(["a"])
        with pytest.raises(coord.RegisterUnknown) as unknown:
            group["a"].register("r").set(1, timeout=timedelta(seconds=1))
        group.heal()
        assert unknown.value.resolve(span)


def test_attributes_and_stored_data_are_seconds_and_names():
    with coord.Node(registry=None) as here:
        here.default_timeout = timedelta(minutes=2)
        assert (here.default_timeout, here.lock("x", timeout=timedelta(minutes=1)).timeout) == (120, 60)
        for plain, rich in (
            ({"when": 3600, "jitter": 5, "grace": 9}, {"when": timedelta(hours=1), "jitter": timedelta(seconds=5)}),
            ({"when": "0 0 * * *", "tz": "Europe/Berlin"}, {"tz": ZoneInfo("Europe/Berlin")}),
            ({"when": "0 0 * * *"}, {"tz": UTC}),
            ({"when": "0 0 * * *"}, {"tz": ZoneInfo("UTC")}),
        ):
            declared = []
            for arguments in (plain | rich, plain):
                here.schedule("job", replace=True, **arguments)(lambda: None)
                declared.append(DECLARED.get(here._caller)["job"])
                stored = until(partial(here.config.get, declared[0].path), "the timetable's key")
                assert (stored["when"], stored["tz"]) == (plain["when"], plain.get("tz", "UTC"))
            assert declared[0].has_same_times(declared[1])
        with pytest.raises(coord.ConfigurationError, match="has no IANA name"):
            here.schedule("job", "@daily", tz=timezone(timedelta(hours=2)))
