"""Leader and shard functions that start some work, yield, and stop it."""

import asyncio
import threading


def yielding(start, *, is_async):
    """Return a function that calls `start()`, yields, and calls the function that `start` has returned.

    `start` must not block, so that no cancellation can come between it and `yield`. Its result may block.
    """

    def regular(leadership):
        stop = start()
        yield
        stop()

    async def asynchronous(leadership):
        stop = start()
        yield
        await asyncio.to_thread(stop)

    return asynchronous if is_async else regular


def start_thread(run_until):
    """Call `run_until(is_stopping)` on a new thread. Return a function that ends that thread, and waits for it."""
    stopping = threading.Event()
    thread = threading.Thread(target=run_until, args=[stopping.is_set], daemon=True)
    thread.start()

    def stop():
        stopping.set()
        thread.join()

    return stop
