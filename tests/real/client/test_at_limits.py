"""At every limit, the error names the limit, readiness is accurate, and calls work again once there is room."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, fields, replace
from functools import partial

import pytest

import coord
import coord.aio
from coord._consensus.wire.client_messages import WATCHES_MAX
from coord._member.clients import subscriptions
from real.client.entry_points import address_in, start
from support.command_line import output
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until
from support.whole_map import all_keys

Action = Callable[[], object]


@dataclass
class Setup:
    here: coord.Coordinator
    directory: str
    stack: ExitStack

    def connect(self, timeout: float = MAX_WAIT) -> coord.Client:
        return self.stack.enter_context(coord.connect(address_in(self.directory), options=STEADY, timeout=timeout))


# Each function reaches its limit. It returns a call that is then refused, and a call that makes room.


def config_map(setup: Setup) -> tuple[Action, Action]:
    config = setup.here.config
    setup.here.lock("hung").acquire()
    for size in (4000, 0):  # large values, then empty ones, until not even those fit
        with suppress(coord.QuotaExceeded):
            for number in range(100):
                config[f"{size}/{number}"] = bytes(size)

    def free() -> None:
        assert "it holds hung" in output("lock", "release", "hung", "-d", setup.directory)
        config["4000/0"] = b"smaller"
        output("delete", "4000/1", "-d", setup.directory)
        config.delete_prefix("4000/")

    return partial(config.put, "one more", bytes(100)), free


def one_value(setup: Setup) -> tuple[Action, Action]:
    value = [bytes(2000)]
    return partial(setup.here.config.put, "k", value), value.clear


def one_transaction(setup: Setup, count: int = 4) -> tuple[Action, Action]:
    keys = [f"k{number}" for number in range(count)]

    def write() -> None:
        with setup.here.config.transaction() as transaction:
            for key in ("first", *keys):
                transaction.put(key, bytes(900))

    return write, keys.clear


def registers(setup: Setup) -> tuple[Action, Action]:
    setup.here.register("first").set(1)
    return partial(setup.here.register("second").set, 1), setup.here.register("first").delete


def lock_requests(setup: Setup, name: str = "other") -> tuple[Action, Action]:
    hold = setup.here.lock("held").acquire()
    return partial(setup.here.lock(name).acquire, timeout=MAX_WAIT), hold.release


def pending(setup: Setup) -> tuple[Action, Action]:
    config, resume = setup.here.config, threading.Event()
    setup.stack.callback(resume.set)
    blocked = threading.Event()
    setup.here._caller.running_loop().post(lambda: (blocked.set(), resume.wait(MAX_WAIT)))
    assert blocked.wait(MAX_WAIT)
    first = config.put_async("first", 1)
    return partial(config.put, "second", 1, timeout=0.1), lambda: (resume.set(), first.result())


def clients(setup: Setup) -> tuple[Action, Action]:
    first = setup.connect()
    return partial(setup.connect, 0.2), first.stop


def queries(setup: Setup) -> tuple[Action, Action]:
    config = setup.here.config
    revision = config.put("k", 1)
    setup.stack.enter_context(ThreadPoolExecutor()).submit(config.get, "k", min_revision=revision + 10)
    return partial(config.get, "k", timeout=0.2), lambda: [config.put("k", 2) for _ in range(10)]


def watches(setup: Setup) -> tuple[Action, Action]:
    watch = partial(setup.here.config.watch, "k")
    opened = [watch() for _ in range(WATCHES_MAX)]
    return watch, lambda: opened.pop().close()


ALL = ("node", "connect", "open")
SMALL = {"max_value_bytes": 1000, "max_transaction_bytes": 2000}
#: For each limit, by the name in its error: a function that reaches it, the options, the error, and the coordinators
#: that have the limit.
LIMITS = {
    "max_keys": (config_map, {"max_keys": 5}, coord.QuotaExceeded, ALL),
    "max_state_bytes": (config_map, {"max_state_bytes": 1 << 16, "max_value_bytes": 5000}, coord.QuotaExceeded, ALL),
    "max_value_bytes": (one_value, SMALL, coord.QuotaExceeded, ALL),
    "max_transaction_bytes": (one_transaction, SMALL, coord.QuotaExceeded, ALL),
    "max_batch_bytes": (
        partial(one_transaction, count=50),
        {**SMALL, "max_batch_bytes": 40_000},
        coord.QuotaExceeded,
        ALL,
    ),
    "max_registers": (registers, {"max_registers": 1}, coord.QuotaExceeded, ALL),
    "max_lock_requests": (lock_requests, {"max_lock_requests": 1}, coord.QuotaExceeded, ALL),
    "max_waiters": (partial(lock_requests, name="held"), {"max_waiters": 0}, coord.QueueFull, ALL),
    "max_pending": (pending, {"max_pending": 1}, coord.QueueFull, ALL),
    "max_clients": (clients, {"max_clients": 1}, coord.Unavailable, ("node",)),
    "max_client_questions": (queries, {"max_client_questions": 1}, coord.Unavailable, ("connect",)),
    f"{WATCHES_MAX} watches": (watches, {}, coord.QueueFull, ("connect",)),
}
#: These slow senders down, and refuse no call. `max_frame_bytes` is checked against `max_batch_bytes` at the start.
FLOW_CONTROL = {
    *("max_append_bytes", "max_inflight_messages", "max_inflight_bytes", "max_uncommitted_bytes"),
    *("max_client_bytes", "max_clients_bytes", "max_frame_bytes"),
}


def error_of(call: Action) -> coord.CoordError | None:
    try:
        call()
    except coord.CoordError as error:
        return error
    return None


def test_every_limit_is_covered() -> None:
    limits = {field.name for field in fields(coord.Options) if field.name.startswith("max_")}
    assert limits - LIMITS.keys() - FLOW_CONTROL == {"max_sessions"}


@pytest.mark.parametrize(
    ("limit", "entry_point"), [(limit, entry_point) for limit, row in LIMITS.items() for entry_point in row[3]]
)
def test_at_the_limit(limit: str, entry_point: str, directory: str) -> None:
    reach, options, kind, _ = LIMITS[limit]
    with ExitStack() as stack:
        here = start(entry_point, directory, replace(STEADY, **options), stack)
        refused, free = reach(Setup(here, directory, stack))
        error = until(lambda: limit in str(found := error_of(refused)) and found, f"an error that names {limit}")
        assert type(error) is kind
        assert here.wait_ready(0)
        if limit == "max_clients":
            until(lambda: "max_clients=1" in here.health().why_not_ready(), "the member reports that it is full")
        free()
        until(lambda: error_of(refused) is None, "the refused call to succeed")


def handles(here: coord.Coordinator) -> dict[str, Action]:
    """Return a call of each kind that needs a session."""
    lock, party, barrier = here.lock("lock"), here.party("party"), here.double_barrier("barrier", 1)
    asynchronous = coord.aio.Coordinator(here)

    async def acquire() -> None:
        async with asynchronous.lock("aio"):
            pass

    return {
        "put": partial(here.config.put, "put", 1),
        "put_async": lambda: here.config.put_async("put_async", 1).result(),
        "aio put": lambda: asyncio.run(asynchronous.config.put("aio", 1)),
        "counter": here.counter("counter").add,
        "lock": lambda: lock.acquire().release(),
        "try lock": lambda: lock.acquire(blocking=False).release(),
        "aio lock": lambda: asyncio.run(acquire()),
        "job": here.once("job", key="today")(lambda: None),
        "party": party.join,
        "double barrier": lambda: barrier.enter() and barrier.leave(),
    }


@pytest.mark.parametrize("entry_point", ["connect", "open"])
def test_at_max_sessions(entry_point: str, directory: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord._client.session._RETRY_SECONDS", 0.02)
    options, address = replace(STEADY, max_sessions=16), address_in(directory)
    with ExitStack() as stack:
        first = start("open", directory, options, stack)
        others = [stack.enter_context(coord.connect(address, options=options)) for _ in range(14)]
        assert all(other.wait_ready() for other in others)
        if entry_point == "open":
            here = coord.open("a", data_dir=directory, bind=address, options=options, registry=None)
        else:
            here = coord.connect(address, options=options)
        calls = handles(stack.enter_context(here))
        for name, call in calls.items():
            error = error_of(call)
            assert type(error) is coord.QuotaExceeded and "max_sessions=16" in str(error), (name, error)
        with pytest.raises(coord.LockTimeout, match="max_sessions=16"), here.election("election").lead(0):
            pass
        assert "max_sessions=16" in until(
            lambda: (why := here.health().why_not_ready()) and "starved" not in why and why
        )
        assert not here.wait_ready(0) and not here.wait_ready(0.05)
        assert all_keys(here.config, linearizable=True) == []

        others[0].stop()
        assert here.wait_ready()
        until(lambda: not here.health().why_not_ready(), "readiness")
        assert all_keys(first.config, linearizable=True) == [], "a refused write took effect later"
        for call in calls.values():
            call()
        with here.election("election").lead(MAX_WAIT):
            pass


@pytest.fixture
def client_without_watches(directory, monkeypatch):
    """A client whose only allowed watch is taken, and that watch."""
    monkeypatch.setattr(subscriptions, "WATCHES_MAX", 1)
    address = address_in(directory)
    with coord.Node("a", bind=address, options=STEADY, registry=None), coord.connect(address, options=STEADY) as client:
        yield client, client.config.watch("taken")


@pytest.mark.parametrize("recipe", ["party", "double barrier"])
def test_a_recipe_works_again_once_there_is_room_for_its_watch(client_without_watches, recipe):
    client, watch = client_without_watches
    enter = client.party("p").join if recipe == "party" else client.double_barrier("b", 1).enter
    with pytest.raises(coord.QueueFull):
        enter(MAX_WAIT)
    until(lambda: client._caller.loop.call(lambda: len(client._caller.loop.engine.watches) == 1, MAX_WAIT))
    watch.close()
    assert enter(MAX_WAIT) is not False


def test_an_async_watch_works_again_once_there_is_room(client_without_watches):
    client, taken = client_without_watches
    client.config["k"] = 1

    async def main():
        watch = coord.aio.Coordinator(client).config.watch("k")
        with pytest.raises(coord.QueueFull):
            await anext(watch)
        taken.close()
        assert (await anext(watch)).value == 1
        watch.close()

    asyncio.run(main())
