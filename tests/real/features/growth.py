"""Counts the bytecodes of calls, and of an idle second, beside 10, 100 and 1,000 of each thing that a process has.

The worker and its member are two processes with one data directory. The counts include all threads of each.
"""

import argparse
import asyncio
import itertools
import json
import os
import queue
import sys
import tempfile
import threading
import time
from collections import Counter
from functools import partial
from pathlib import Path

import coord
import coord.aio
from coord._client.loop import Loop
from coord._extensions.jobs.timer import TIMER
from coord._member.replica import Replica
from coord.metrics.shared import Publisher
from support.programs import Program
from support.waiting import LONG_WAIT, MAX_WAIT, until
from support.work import Bytecodes

SIZES = (10, 100, 1000)
IDLE = "idle second"
#: The default heartbeat, with timeouts that a busy machine does not reach.
_OPTIONS = coord.Options(election_timeout=(5, 10), session_ttl=60, default_timeout=MAX_WAIT, max_waiters=2000)
#: The functions that run on timers: those of the background thread, of a heartbeat and of the metrics' thread.
_PERIODIC = [each.__name__ for each in (Loop._run_periodic_tasks, Replica._housekeep, Publisher._publish)]
#: A call is sampled this often, or until its samples have this many bytecodes. Tracing them is slow.
_SAMPLES = 9
_BYTECODES_PER_ROW = 3_000_000
#: The metrics' thread publishes the last changes within the first duration. The second one is then counted.
_PUBLISH_SECONDS = 2.5
_IDLE_SECONDS = 4
_QUIET_SECONDS = 0.015
_numbers = itertools.count()

# Each scenario returns a function that adds the thing with a given number, and the calls to count.


def _nothing(*arguments):
    pass


def _use(manager):
    with manager:
        pass


def _in_thread(work):
    threading.Thread(target=work, daemon=True).start()


def _event_loop():
    """Start an event loop, and return a function that starts a coroutine on it."""
    loop = asyncio.new_event_loop()
    _in_thread(loop.run_forever)
    return partial(asyncio.run_coroutine_threadsafe, loop=loop)


def _blocks_in_threads(here, lock_of):
    entered = queue.SimpleQueue()

    def hold(number):
        with lock_of(here, number):
            entered.put(None)
            threading.Event().wait()

    def add(number):
        _in_thread(partial(hold, number))
        entered.get(timeout=MAX_WAIT)

    return add, {"another block": lambda: _use(lock_of(here, "other"))}


def _blocks_in_tasks(here, lock_of):
    start = _event_loop()
    here = coord.aio.Coordinator(here)
    entered = queue.SimpleQueue()
    never = asyncio.Event()
    tasks = []

    async def hold(number):
        async with lock_of(here, number):
            entered.put(None)
            await never.wait()

    async def use():
        async with lock_of(here, "other"):
            pass

    def add(number):
        tasks.append(start(hold(number)))
        entered.get(timeout=MAX_WAIT)

    return add, {"another block": lambda: start(use()).result(MAX_WAIT)}


def _waiters(here, start_contender, pass_on):
    """One contender holds the lock. `pass_on` makes it queue again, and returns when the next one holds the lock."""
    lock = here.lock("contended")
    start_contender()

    def add(number):
        start_contender()
        if number + 1 in SIZES:
            until(lambda: len(lock.describe().waiting) > number, "all waiters are queued", LONG_WAIT)

    return add, {"hand-off": pass_on, "refused attempt": lambda: lock.acquire(blocking=False)}


def _waiting_threads(here):
    turns = queue.SimpleQueue()

    def contend():
        while True:
            with here.lock("contended"):
                turns.put(leave := threading.Event())
                leave.wait()

    def pass_on():
        turns.get(timeout=MAX_WAIT).set()
        turns.put(turns.get(timeout=MAX_WAIT))

    return _waiters(here, partial(_in_thread, contend), pass_on)


def _waiting_tasks(here):
    start = _event_loop()
    aio = coord.aio.Coordinator(here)
    turns = queue.SimpleQueue()
    tasks = []

    async def contend():
        while True:
            async with aio.lock("contended"):
                leave = asyncio.Event()
                turns.put(partial(asyncio.get_running_loop().call_soon_threadsafe, leave.set))
                await leave.wait()

    def pass_on():
        turns.get(timeout=MAX_WAIT)()
        turns.put(turns.get(timeout=MAX_WAIT))

    return _waiters(here, lambda: tasks.append(start(contend())), pass_on)


def _watches(here):
    events = queue.SimpleQueue()
    watches = []

    def add(number):
        here.config[f"watched/{number}/key"] = 0
        watches.append(here.config.watch(f"watched/{number}/", callback=events.put))
        events.get(timeout=MAX_WAIT)

    def change():
        here.config["watched/0/key"] = next(_numbers) + 1
        events.get(timeout=MAX_WAIT)

    def watch():
        with here.config.watch("watched/0/") as another:
            next(another)

    return add, {"watched put": change, "another watch": watch}


def _elections(here):
    elected = queue.SimpleQueue()

    def add(number):
        election = here.election(f"election {number}")
        election.on_elected(lambda leadership: (yield elected.put(leadership)))
        election.volunteer()
        elected.get(timeout=MAX_WAIT)

    def lead():
        election = here.election("other")
        _use(election.lead())
        election.close()

    return add, {"another term": lead, "leader_only": here.leader_only("election 0")(_nothing)}


def _schedules(here):
    def declare(name):
        return here.schedule(name, "0 0 29 2 *")(lambda: None)

    def await_announcement(is_declared):
        timer = TIMER.get(here._caller)
        until(lambda: ("other" in timer._entries) == is_declared and timer._announcer.is_settled, "the announcement")
        until(lambda: not timer._changes, "the timer has handled the changes")

    def redeclare():
        declare("other")
        await_announcement(True)
        here.unschedule("other")
        await_announcement(False)

    job = declare("triggered")

    def trigger():
        job.trigger(again=True)

    return lambda number: declare(f"job {number}"), {"another schedule": redeclare, "trigger": trigger}


def _shard_items(here):
    working = set()
    shards = here.shards("set", prefix="items/")

    @shards.on_assigned
    def work(shard):
        working.add(shard.item)
        shard.stopping.wait()
        working.remove(shard.item)

    def add(number):
        here.config.put_async(f"items/{number}", 0)
        if number + 1 in SIZES:
            until(lambda: len(working) > number, "all items have an owner", LONG_WAIT)

    def add_and_remove():
        here.config["items/other"] = 0
        until(lambda: "items/other" in working, "the item has an owner")
        del here.config["items/other"]
        until(lambda: "items/other" not in working, "its function has ended")

    def change():
        here.config["items/0"] = next(_numbers)

    return add, {"another item": add_and_remove, "put of an item": change, "owners()": shards.owners}


def _party_members(here):
    party = here.party("party", member="other")

    def add(number):
        here.party("party", member=f"member {number}").join()

    return add, {"join and leave": partial(_use, party), "in": lambda: "member 0" in party, "members()": party.members}


def _remembered_keys(here):
    def add(number):
        here.config[f"key/{number}"] = 0
        for _ in range(3):
            here.config.get(f"key/{number}")

    def change():
        here.config["key/0"] = next(_numbers)
        here.config.get("key/0")

    return add, {"get": lambda: here.config.get("key/1"), "put and get": change}


def _job_keys(here):
    job = here.once("job", lock_per_key=True)(lambda: None)
    calls = {"new key": lambda: job(key=f"new {next(_numbers)}"), "done key": lambda: job(key="0")}
    return lambda number: job(key=str(number)), calls


_LOCKS = {
    "locks": lambda here, number: here.lock(f"lock {number}"),
    "shared holds": lambda here, number: here.lock("shared", shared=True),
    # A semaphore has at most 1,000 permits, and the counted block needs one of them.
    "permits": lambda here, number: here.lock("semaphore" if number else "another semaphore", permits=1000),
}
SCENARIOS = {
    **{f"{kind} in threads": partial(_blocks_in_threads, lock_of=lock_of) for kind, lock_of in _LOCKS.items()},
    **{f"{kind} in tasks": partial(_blocks_in_tasks, lock_of=lock_of) for kind, lock_of in _LOCKS.items()},
    "waiting threads": _waiting_threads,
    "waiting tasks": _waiting_tasks,
    "watches": _watches,
    "elections": _elections,
    "schedules": _schedules,
    "shard items": _shard_items,
    "party members": _party_members,
    "remembered keys": _remembered_keys,
    "job keys": _job_keys,
}


class _Meter:
    """Counts in this worker and in its member. A result has the bytecodes of each process, by function."""

    def __init__(self, bytecodes, member):
        self._bytecodes = bytecodes
        self._member = member

    def _ask(self, request):
        return json.loads(self._member.ask(json.dumps(request)))

    def _count(self, work, omitted):
        self._bytecodes.start([*omitted, self._ask.__name__])
        self._ask(omitted)
        work()
        return self._bytecodes.stop(), Counter(self._ask("stop"))

    def _finish(self, call):
        call()
        for _ in range(20):  # other threads may still be working for the call
            before = self._bytecodes.total
            time.sleep(_QUIET_SECONDS)
            if self._bytecodes.total - before < 100:
                return

    def call(self, call):
        """Return the cheapest sample of each process. Periodic work is omitted, because it grows with the duration."""
        call()
        samples = []
        while len(samples) < _SAMPLES and sum(worker.total() for worker, _ in samples) < _BYTECODES_PER_ROW:
            samples.append(self._count(partial(self._finish, call), _PERIODIC))
        return [min(counts, key=Counter.total) for counts in zip(*samples, strict=True)]

    def await_quiet(self):
        """Wait until the worker has finished its background work for the things that were added."""
        wait = partial(time.sleep, 0.5)
        until(lambda: self._count(wait, _PERIODIC)[0].total() < 5000, "the worker is idle", LONG_WAIT)

    def idle_second(self):
        time.sleep(_PUBLISH_SECONDS)
        started = time.monotonic()
        sample = self._count(partial(time.sleep, _IDLE_SECONDS), [])
        seconds = time.monotonic() - started
        return [Counter({name: round(count / seconds) for name, count in counts.items()}) for counts in sample]


def _open(directory):
    return coord.open(data_dir=Path(directory, "data"), options=_OPTIONS, mode="thread", timeout=MAX_WAIT)


def _run_member(directory):
    bytecodes = Bytecodes()
    sys.settrace(None)  # this thread only answers the worker
    _open(directory)
    print(flush=True)
    for line in sys.stdin:
        request = json.loads(line)
        print(json.dumps(bytecodes.stop() if request == "stop" else bytecodes.start(request)), flush=True)


def _run_worker(directory, scenario):
    member = Program(Path(directory), ["-m", __spec__.name, "--member", directory], {}, forked=False)
    member.read()
    meter = _Meter(Bytecodes(), member)
    here = _open(directory)
    add, calls = SCENARIOS[scenario](here)
    calls = {
        # First, because a member takes another path while it is idle.
        "unrelated read": lambda: here.config.get("unrelated", linearizable=True),
        "unrelated lock and put": lambda: (_use(here.lock("unrelated")), here.config.put("unrelated", 0)),
        **calls,
    }
    for before, size in itertools.pairwise((0, *SIZES)):
        for number in range(before, size):
            add(number)
        meter.await_quiet()
        print(json.dumps([IDLE, *meter.idle_second()]), flush=True)
        for name, call in calls.items():
            print(json.dumps([name, *meter.call(call)]), flush=True)
    member.kill()
    print(flush=True)


def measure(directory, scenario):
    """Return the counts by (call, "worker" or "member"). Each is a list with one `Counter` for each of `SIZES`."""
    rows = {}
    worker = Program(directory, ["-m", __spec__.name, "--worker", directory, scenario], {}, forked=False)
    try:
        for call, *processes in map(json.loads, iter(worker.read, "")):
            for process, counts in zip(("worker", "member"), processes, strict=True):
                rows.setdefault((call, process), []).append(Counter(counts))
    finally:
        worker.kill()
    return rows


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"{', '.join(SCENARIOS)}; default: all")
    parser.add_argument("--functions", type=int, default=0, help="also list this many functions that grow most")
    arguments = parser.parse_args()
    for scenario in arguments.scenarios or SCENARIOS:
        with tempfile.TemporaryDirectory() as directory:
            for (call, process), counts in measure(Path(directory), scenario).items():
                totals = "".join(f"{each.total():12,}" for each in counts)
                print(f"{scenario:24}{call:24}{process}{totals}", flush=True)
                for function, growth in (counts[-1] - counts[0]).most_common(arguments.functions):
                    if growth >= SIZES[-1]:
                        print(f"{growth:16,} {function}")


if __name__ == "__main__":
    if role := {"--member": _run_member, "--worker": _run_worker}.get("".join(sys.argv[1:2])):
        role(*sys.argv[2:])
        os._exit(0)  # a stop would wait for the open blocks
    main()
