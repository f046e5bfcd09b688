"""The scenarios of `benchmarks.features`, and the process that runs one of them.

To add a scenario, decorate a function with `@scenario(usual size)`. Its docstring describes the size `n`.
"""

import asyncio
import json
import sqlite3
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack
from datetime import UTC, datetime
from functools import partial
from typing import Any

import coord
import coord.aio
from benchmarks.features_group import FORK, Bench, Worker, nothing
from benchmarks.processes import ANSWER_SECONDS
from benchmarks.schedule_sets import wait_for

Scenario = Callable[[Bench, int], None]
#: The function, the usual size, and whether the scenario needs a group with members.
SCENARIOS: dict[str, tuple[Scenario, int, bool]] = {}
#: A timetable that is practically never due.
NEVER = "0 3 29 2 *"

until = partial(wait_for, interval=0.05)


def scenario(size: int, *, needs_members: bool = False) -> Callable[[Scenario], None]:
    return lambda function: SCENARIOS.update({function.__name__: (function, size, needs_members)})


def use(lock: AbstractContextManager[object]) -> None:
    with lock:
        pass


def in_threads(count: int, call: Callable[[int], object]) -> None:
    with ThreadPoolExecutor(count) as pool:
        list(pool.map(call, range(count)))


@scenario(4)
def workers(bench: Bench, n: int) -> None:
    """n workers each have a leader hook, a watch and a schedule."""

    def declare(here: coord.Coordinator) -> None:
        here.on_leader(lambda leadership: leadership.stopping.wait())
        here.schedule("nightly", NEVER, tz="UTC")(nothing)
        here.config.watch("flags/", callback=nothing)

    with bench.timed("start, per worker", n):
        started = [bench.worker(declare) for _ in range(n)]
    bench.observe()
    bench.repeat("put", lambda number: bench.here.config.put("other", number))
    bench.repeat("lock", lambda number: use(bench.here.lock("one")))
    with bench.timed("stop, per worker", n):
        for worker in started:
            worker.stop()


@scenario(9_900, needs_members=True)
def processes(bench: Bench, n: int) -> None:
    """The group has n keys of 400 bytes. Ten times the usual size nearly fills the default quotas."""
    bench.fill(n, "x" * 400)
    bench.command("--help")
    for arguments in (("put", "one", "x"), ("get", "one"), ("status",), ("job", "ls"), ("lock", "ls")):
        bench.command(*arguments)
    bench.command("snapshot", "save", f"{bench.directory}/backup", row="coord snapshot save, per key", units=n)
    with bench.timed("takeover after a kill, per key", n):
        bench.first.process.kill()
        bench.here.config.put("one", 2)
    with bench.timed("stop of the last worker"):
        bench.here.stop()
    bench.command("get", "one", row="coord get without a worker")


@scenario(2_000)
def config_calls(bench: Bench, n: int) -> None:
    """Single keys are used in a map of n keys."""
    bench.fill(n)
    config, key, counter = bench.here.config, f"{bench.prefix}k/000001", bench.here.counter("c")

    def transact(number: int) -> None:
        with config.transaction() as change:
            change.put("a", number)
            change.put("b", number)

    # These calls are the same for threads and tasks.
    calls: dict[str, Callable[[Any, int], Any]] = {
        "get": lambda here, number: here.config.get(key),
        "get, absent": lambda here, number: here.config.get("absent"),
        "get, each key in turn": lambda here, number: here.config.get(f"{bench.prefix}k/{number % n:06}"),
        "get, linearizable": lambda here, number: here.config.get(key, linearizable=True),
        "get, max_age=5": lambda here, number: here.config.get(key, max_age=5),
        "entry": lambda here, number: here.config.entry(key),
        "items of ten keys": lambda here, number: here.config.items(key[:-1]),
        "put": lambda here, number: here.config.put("a", number),
        "put with a ttl": lambda here, number: here.config.put(f"t/{number}", number, ttl=600),
        "update": lambda here, number: here.config.update("a", lambda old: old + 1),
        "counter.add": lambda here, number: here.counter("c").add(),
    }
    for row, call in calls.items():
        bench.repeat(row, partial(call, bench.here))
        bench.repeat_async(f"{row}, asyncio", call)
    bench.repeat("counter.value", lambda number: counter.value)
    bench.repeat_async("counter.value, asyncio", lambda aio, number: aio.counter("c").value())
    bench.repeat("len", lambda number: len(config))
    bench.repeat("delete", lambda number: config.delete(f"t/{number}"))
    bench.repeat("transaction", transact)
    bench.repeat("setdefault of an existing key", lambda number: config.setdefault("a", 1))
    bench.repeat("open and close a watch", lambda number: config.watch("w/").close())
    bench.repeat("open and close a watch with a callback", lambda number: config.watch("w/", callback=nothing).close())
    bench.repeat("the block of a watch with a callback", lambda number: use(config.watch("w/", callback=nothing)))
    if peer := bench.redis:
        bench.repeat("peer: Redis GET", lambda number: peer.get("a"))
        bench.repeat("peer: Redis SET", lambda number: peer.set("a", number))
        bench.repeat("peer: Redis INCR", lambda number: peer.incr("c"))


@scenario(100)
def config_values(bench: Bench, n: int) -> None:
    """One value is a dict of n small dicts. All rows are per item."""
    config, value = bench.here.config, {f"tenant-{number}": {"on": True, "limit": number} for number in range(n)}
    bench.repeat("put", lambda number: config.put("big", value), 30, n)
    bench.repeat("get", lambda number: config.get("big"), 100, n)
    if peer := bench.redis:
        bench.repeat("peer: Redis SET of JSON", lambda number: peer.set("big", json.dumps(value)), 30, n)
        bench.repeat("peer: Redis GET of JSON", lambda number: json.loads(peer.get("big")), 100, n)


@scenario(2_000)
def config_ranges(bench: Bench, n: int) -> None:
    """A prefix has n keys. All rows are per key."""
    config, prefix, value = bench.here.config, f"{bench.prefix}k/", {"on": True, "owner": "x" * 100}

    async def watch_async() -> None:
        aio = coord.aio.Coordinator(bench.here)
        with bench.timed("watch, asyncio", n):
            async with aio.config.watch(prefix) as events:
                for _ in range(n):
                    await anext(events)
        with bench.timed("watch with a callback, asyncio", n):
            async with aio.config.watch(prefix, callback=lambda event: asyncio.sleep(0)):
                pass

    with bench.timed("puts in transactions", n):
        bench.fill(n, value)
    bench.repeat("keys", lambda number: config.keys(prefix), 3, n)
    bench.repeat("items", lambda number: config.items(prefix), 3, n)
    bench.repeat("entries", lambda number: config.entries(prefix), 3, n)
    with bench.timed("watch", n), config.watch(prefix) as watch:
        for _ in range(n):
            next(watch)
    asyncio.run(watch_async())
    with bench.timed("put_async", n):
        for future in [config.put_async(f"{prefix}{number:06}", value) for number in range(n)]:
            future.result()
    bench.command("get", f"{prefix}000001", row="coord get (the fixed cost of a command)", units=n)
    bench.command("ls", prefix, row="coord ls", units=n)
    bench.command("ls", prefix, "--values", row="coord ls --values", units=n)
    file = bench.directory / "export.json"
    file.write_text(bench.command("export", prefix, row="coord export", units=n))
    bench.command("import", str(file), row="coord import without changes", units=n)
    with bench.timed("delete_prefix", n):
        for start in range(0, n, 1000):
            config.delete_prefix(f"{prefix}{start // 1000:03}")
    bench.command("import", str(file), row="coord import", units=n)
    if peer := bench.redis:
        peer.hset("k", mapping={f"{prefix}{number:06}": json.dumps(value) for number in range(n)})
        bench.repeat("peer: Redis HGETALL of JSON", lambda number: [*map(json.loads, peer.hgetall("k").values())], 3, n)


@scenario(50)
def watches(bench: Bench, n: int) -> None:
    """One worker has n watches of one prefix."""
    config = bench.here.config
    seen: list[object] = []
    with bench.timed("open, per watch", n):
        for _ in range(n):
            config.watch(f"{bench.prefix}w/", callback=seen.append, conflate=False)
    with bench.timed("event, per watch", 20 * n):
        for number in range(20):
            config.put(f"{bench.prefix}w/key", number)
        until(lambda: len(seen) == 20 * n, "the events")


@scenario(1_000)
def lock_names(bench: Bench, n: int) -> None:
    """n locks are held."""
    here = bench.here
    locks = [here.lock(f"{bench.prefix}order/{number}", metric_label="order/*") for number in range(n)]
    with bench.timed("acquire", n):
        for lock in locks:
            lock.acquire()
    bench.repeat("another lock", lambda number: use(here.lock("other")))
    bench.repeat("another lock, shortened name", lambda number: use(here.lock("x" * 1000)))
    bench.repeat("locked", lambda number: locks[0].locked())
    bench.repeat("describe", lambda number: locks[0].describe())
    bench.repeat("sibling: linearizable get", lambda number: here.config.get("k", linearizable=True))
    bench.observe(("lock", "ls"), ("session", "ls"))
    with bench.timed("release", n // 2):
        for lock in locks[: n // 2]:
            lock.release()
    with bench.timed("stop, per lock", n - n // 2):
        here.stop()


@scenario(10)
def lock_sets(bench: Bench, n: int) -> None:
    """One block holds n locks, through `locks` or through nested locks. All rows are per lock."""
    names = [f"{bench.prefix}order/{number}" for number in range(n)]

    def measure(row: str, **options: Any) -> None:
        def nest(number: int) -> None:
            with ExitStack() as stack:
                for name in names:
                    stack.enter_context(bench.here.lock(name, **options))

        async def together() -> None:
            aio = coord.aio.Coordinator(bench.here)
            with bench.timed(f"locks{row}, asyncio", 5 * n):
                for _ in range(5):
                    async with aio.locks(*names, **options):
                        pass

        bench.repeat(f"sibling: nested lock{row}", nest, 5, n)
        bench.repeat(f"locks{row}", lambda number: use(bench.here.locks(*names, **options)), 5, n)
        asyncio.run(together())

    measure("")
    for option, value in {"reentrant": True, "shared": True, "permits": 5, "ttl": 600}.items():
        measure(f", {option}", **{option: value})
    with bench.here.locks(*names, reentrant=True):
        bench.repeat("locks, re-entered", lambda number: use(bench.here.locks(*names, reentrant=True)), 5, n)


@scenario(90)
def lock_waiters(bench: Bench, n: int) -> None:
    """n callers want one lock at the same time. All rows are per caller."""

    def measure(name: str, **options: Any) -> None:
        async def use_async(aio: coord.aio.Coordinator, number: int) -> None:
            async with aio.lock(name, **options):
                await asyncio.sleep(0)

        with bench.timed(f"{name}, threads", 2 * n):
            in_threads(n, lambda number: list(map(use, [bench.here.lock(name, **options)] * 2)))
        bench.repeat_async(f"{name}, tasks", use_async, n)

    measure("lock")
    measure("semaphore", permits=5)
    measure("shared lock", shared=True)
    with bench.here.lock("held"):
        bench.repeat_async("timeout, tasks", lambda aio, number: aio.lock("held").acquire(timeout=1), n)


@scenario(30)
def elections(bench: Bench, n: int) -> None:
    """Two workers campaign in n elections."""
    names, elected = [f"{bench.prefix}e{number}" for number in range(n)], []

    def lead(leadership: coord.Leadership) -> None:
        elected.append(leadership)
        leadership.stopping.wait()

    def declare(here: coord.Coordinator) -> None:
        for election in map(here.election, names):
            election.on_elected(lead)
            election.volunteer()

    with bench.timed("campaign, per election", 2 * n):
        first = bench.worker(declare)
        last = bench.here.election(names[-1])
        until(lambda: last.leader() is not None, "a leader")
        declare(bench.here)
        time.sleep(1)  # for the requests of the second candidate
    bench.repeat("leader", lambda number: last.leader())
    bench.repeat("sibling: linearizable get", lambda number: bench.here.config.get("k", linearizable=True))
    bench.observe(("election", "ls"))
    with bench.timed("handover, per election", n):
        first.stop()
        until(lambda: len(elected) >= n, "the handover")
    with bench.timed("stop, per election", n):
        bench.here.stop()


@scenario(30)
def leader_functions(bench: Bench, n: int) -> None:
    """One worker runs n leader functions, and then n shard functions, of each form. All rows are per function."""
    started: list[object] = []

    def waits(work: Any) -> None:
        started.append(work)
        work.stopping.wait()

    def yields(work: Any) -> Iterator[None]:
        started.append(work)
        yield

    async def waits_async(work: Any) -> None:
        started.append(work)
        await asyncio.Event().wait()

    async def yields_async(work: Any) -> AsyncIterator[None]:
        started.append(work)
        yield

    def lead(here: Any, name: str, function: Any) -> list[Any]:
        handles = [here.election(f"{bench.prefix}{name}{number}") for number in range(n)]
        for handle in handles:
            handle.on_elected(function)
            handle.volunteer()
        return handles

    def own(here: Any, name: str, function: Any) -> list[Any]:
        handle = here.shards(name, count=n)
        handle.on_assigned(function)
        return [handle]

    async def measure(kind: str, begin: Callable[..., list[Any]], function: Any) -> None:
        is_async, row = function in (waits_async, yields_async), f"{kind} {function.__name__}"
        started.clear()
        with bench.timed(f"{row}: start", n):
            handles = begin(coord.aio.Coordinator(bench.here) if is_async else bench.here, function.__name__, function)
            await asyncio.to_thread(until, lambda: len(started) >= n, "the start of all functions")
        with bench.timed(f"{row}: idle second", n * bench.effort):
            await asyncio.sleep(bench.effort)
        with bench.timed(f"{row}: end", n):
            for handle in handles:
                await (handle.close() if is_async else asyncio.to_thread(handle.close))

    bench.here.config.get("k")  # the start is not part of a row
    for kind, begin in {"leader": lead, "shard": own}.items():
        for function in (waits, yields, waits_async, yields_async):
            asyncio.run(measure(kind, begin, function))


@scenario(100)
def shards(bench: Bench, n: int) -> None:
    """One shard set has n items."""
    name, assigned = "mail", FORK.Value("i", 0)

    def work(shard: coord.Shard) -> None:
        with assigned.get_lock():
            assigned.value += 1
        shard.stopping.wait()

    def add_worker(total: int) -> Worker:
        worker = bench.worker(lambda here: here.shards(name, count=n).on_assigned(work))
        until(lambda: assigned.value >= total, "the assignments")
        return worker

    with bench.timed("first worker, per item", n):
        first = add_worker(n)
    with bench.timed("second worker, per moved item", n // 2):
        second = add_worker(n + n // 2)
    bench.repeat("owners, per item", lambda number: bench.here.shards(name, count=n).owners(), 2, n)
    bench.observe(("shards", "ls", name))
    with bench.timed("a worker stops, per moved item", n // 2):
        first.stop()
        until(lambda: assigned.value >= 2 * n, "the assignments")
    with bench.timed("the last worker stops, per item", n):
        second.stop()


@scenario(100)
def schedules(bench: Bench, n: int) -> None:
    """Two workers declare n schedules, which run once at their start."""
    names, runs = [f"{bench.prefix}job/{number}" for number in range(n)], FORK.Value("i", 0)

    def job() -> None:
        with runs.get_lock():
            runs.value += 1

    def declare(here: coord.Coordinator) -> None:
        for name in names:
            here.schedule(name, "0 0 1 1 *", tz="UTC", immediately=True)(job)

    with bench.timed("start and run, per schedule", n):
        started = [bench.worker(declare) for _ in range(2)]
        until(lambda: runs.value >= n, "the runs")
    bench.observe(("job", "ls"), ("job", "show", names[0]), ("job", "run", names[0], "--again"))
    with bench.timed("stop, per schedule", 2 * n):
        for worker in started:
            worker.stop()


@scenario(300)
def once_keys(bench: Bench, n: int) -> None:
    """One job runs for n keys."""
    charge = bench.here.once("charge", lock_per_key=True)(lambda key: None)
    daily = bench.here.once("daily", key="today")(lambda: None)

    async def work(key: str) -> None:
        pass

    ship = coord.aio.Coordinator(bench.here).once("ship", lock_per_key=True)(work)
    bench.repeat("new key", lambda number: charge(key=f"{bench.prefix}order-{number}"), n)
    bench.repeat_async("new key, asyncio", lambda aio, number: ship(key=f"{bench.prefix}order-{number}"))
    bench.repeat("completed key", lambda number: charge(key=f"{bench.prefix}order-1"))
    bench.repeat("completed period", lambda number: daily())
    bench.observe(("job", "ls"), ("job", "show", "charge"), ("once", "ls", "charge"))
    bench.page("/job.json?name=charge")
    bench.command("job", "remove", "charge", row="coord job remove, per key", units=n)


@scenario(200)
def once_names(bench: Bench, n: int) -> None:
    """There are n jobs, as with one job per tenant."""
    invoice = bench.here.once(lambda tenant: f"{bench.prefix}invoices/{tenant}", key="2027-01")(lambda tenant: None)
    bench.repeat("new name", invoice, n)
    bench.repeat("completed name", invoice, n)
    bench.observe(("job", "ls"), ("job", "show", f"{bench.prefix}invoices/1"), ("once", "ls"))


@scenario(300)
def schedule_sets(bench: Bench, n: int) -> None:
    """A schedule set has n items."""
    ran: list[str] = []
    reports = bench.here.schedule_set("reports", tz="UTC")(lambda item: ran.append(item))
    bench.repeat("set", lambda number: reports.set(f"{bench.prefix}{number}", NEVER), n)
    bench.repeat("set, unchanged", lambda number: reports.set(f"{bench.prefix}1", NEVER))
    bench.repeat("items, per item", lambda number: reports.items(), 2, n)
    bench.repeat("set and remove", lambda number: (reports.set("x", NEVER), reports.remove("x")), 50)
    with bench.timed("single run", 50):
        for number in range(50):
            reports.set(f"now-{number}", datetime.now(UTC))
        until(lambda: len(ran) == 50, "the runs")
    bench.observe(("job", "ls"), ("job", "show", "reports", "--item", f"{bench.prefix}1"))
    bench.page("/job.json?name=reports")


@scenario(12)
def barriers(bench: Bench, n: int) -> None:
    """A barrier has n participants. All rows are per participant."""
    barriers, gate = [bench.here.double_barrier("round", n) for _ in range(n)], bench.here.barrier("gate")
    with bench.timed("double barrier", n):
        in_threads(n, lambda number: barriers[number].enter(ANSWER_SECONDS) and barriers[number].leave(ANSWER_SECONDS))
    gate.create()
    with bench.timed("barrier", n):
        in_threads(n + 1, lambda number: gate.wait(ANSWER_SECONDS) if number < n else gate.wait(1) or gate.remove())


@scenario(50)
def parties(bench: Bench, n: int) -> None:
    """A party has n members, and one callback watches it."""
    party, sizes = bench.here.party("p"), [0]
    party.watch(lambda members: sizes.append(len(members)))
    handles = [bench.here.party("p", "10.0.0.1", member=f"m{number}") for number in range(n)]
    with bench.timed("join", n):
        for handle in handles:
            handle.join()
        until(lambda: sizes[-1] == n, "the callback")
    bench.repeat("members, per member", lambda number: party.members(), 20, n)
    with bench.timed("leave", n):
        for handle in handles:
            handle.leave()


@scenario(300, needs_members=True)
def registers(bench: Bench, n: int) -> None:
    """There are n decisions."""
    here, register = bench.here, bench.here.register("r")
    bench.repeat("decide", lambda number: here.decide(f"{bench.prefix}d/{number}", "me"), n)
    bench.repeat("decide with a ttl", lambda number: here.decide(f"{bench.prefix}t/{number}", "me", ttl=600))
    bench.repeat("decide again", lambda number: here.decide(f"{bench.prefix}d/1", "me"))
    bench.repeat("get", lambda number: register.get())
    bench.repeat("increment", lambda number: register.increment())
    bench.repeat_async("increment, asyncio", lambda aio, number: aio.register("r").increment())
    bench.observe(("register", "ls"))


@scenario(50, needs_members=True)
def transactions(bench: Bench, n: int) -> None:
    """n transactions write to SQLite and the config map."""
    here, connect = bench.here, partial(sqlite3.connect, bench.directory / "orders.db")
    connection = connect()
    connection.executescript("CREATE TABLE orders (id)")
    here.transactions.register("orders", connect=connect)

    def commit(number: int) -> None:
        with here.transaction() as transaction:
            transaction.enlist(connection, name="orders")
            connection.execute("INSERT INTO orders VALUES (?)", (number,))
            transaction.put("last", number)

    def commit_separately(number: int) -> None:
        with connection:
            connection.execute("INSERT INTO orders VALUES (?)", (number,))
        here.config.put("last", number)

    bench.repeat("two-phase commit", commit, n)
    bench.repeat("sibling: a commit and a put", commit_separately, n)
    bench.command("txn", "ls")


def main() -> None:
    request = json.loads(input())
    name, size = request.pop("do"), request.pop("size")
    bench = Bench(**request)
    SCENARIOS[name][0](bench, size)
    print(json.dumps({"outcome": "done", "result": bench.rows}), flush=True)
    input()  # until the driver kills this process, whose workers then exit


if __name__ == "__main__":
    main()
