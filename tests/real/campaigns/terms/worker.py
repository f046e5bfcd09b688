"""An application whose leader and shard functions start a thread, yield, and stop that thread.

`python -m real.campaigns.terms.worker sync|async [careless]`. A careless worker never stops its threads. For each
line of its input, the worker resigns from the election of that name, and campaigns again.
"""

import asyncio
import itertools
import logging
import signal
import sys
import threading
import time
from functools import partial

import coord
import coord.aio
from real.campaigns.terms.checker import CLEANED_UP, KIND, STEP
from support.journal import record
from support.yielding import start_thread, yielding

ELECTIONS = ("leader", "named")
WORKS = (*ELECTIONS, "shard")
_STEP_SECONDS = 0.05
#: A thread takes this many steps after it was asked to stop. A handover that does not wait for it is faster.
_LAST_STEPS = 4
_terms = itertools.count()


def start(work, is_careless):
    term = next(_terms)

    def step():
        record(KIND, [STEP, work, term])
        time.sleep(_STEP_SECONDS)

    def run_until(is_stopping):
        while not is_stopping():
            step()
        for _ in range(_LAST_STEPS):
            step()

    record(KIND, [STEP, work, term])
    stop_thread = start_thread(run_until)

    def stop():
        if not is_careless:
            stop_thread()
        record(KIND, [CLEANED_UP, work, term])

    return stop


def declare(here, *, is_async, is_careless):
    functions = {work: yielding(partial(start, work, is_careless), is_async=is_async) for work in WORKS}
    here.on_leader(functions["leader"])
    election = here.election("named")
    election.on_elected(functions["named"])
    election.volunteer()
    here.shards("shard", count=1).on_assigned(functions["shard"])


def resign_on_request(here):
    # Unbuffered, because a daemon thread must not hold the lock of `sys.stdin` at exit.
    for line in sys.stdin.buffer.raw:
        election = here.election(line.decode().strip())  # a new handle acts for its process
        try:
            election.resign()
        except coord.CoordError:
            logging.exception("The resignation was not confirmed")
        election.volunteer()
        print("resigned", flush=True)


async def serve_async(is_careless):
    here = coord.aio.from_env()
    declare(here, is_async=True, is_careless=is_careless)
    threading.Thread(target=resign_on_request, args=[here.sync], daemon=True).start()
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    async with here:
        await stopping.wait()


def serve(is_careless):
    here = coord.from_env()
    declare(here, is_async=False, is_careless=is_careless)
    threading.Thread(target=resign_on_request, args=[here], daemon=True).start()
    here.wait()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s %(levelname)s %(message)s")
    if sys.argv[1] == "async":
        asyncio.run(serve_async("careless" in sys.argv))
    else:
        serve("careless" in sys.argv)
