"""The programs of docs/guides/daemon.md."""

from support.pages import blocks, read

PAGE = read("daemon")
# repository/test_application_recipes.py runs the recipe in between.
PROGRAM, HANDLER, _ = blocks(PAGE)
#: The same daemon with the changes that the page describes for asyncio.
ASYNC_PROGRAM = """\
import asyncio
import contextlib
import math
import signal
import time

import coord.aio

deadline = math.inf
here = coord.aio.from_env(data_dir="shared", healthcheck=lambda: time.monotonic() < deadline)
election = here.election("alerts", on_stuck="abort", stop_timeout=5)


async def send_alerts(leadership):
    global deadline
    try:
        while True:
            deadline = time.monotonic() + 30
            print(f"{here.name} sends the alerts", flush=True)
            await asyncio.sleep(1)
    finally:
        deadline = math.inf


async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    try:
        await election.run(send_alerts)
    finally:
        await here.stop()


with contextlib.suppress(asyncio.CancelledError):
    asyncio.run(main())
"""
PROGRAMS = {
    "plain": PROGRAM,
    "handler": PROGRAM.replace("election.run(", f"{HANDLER}\nelection.run("),
    "asyncio": ASYNC_PROGRAM,
}
