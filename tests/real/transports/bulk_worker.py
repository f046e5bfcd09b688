"""A worker with default options. It evaluates each line of its input, and prints the result as JSON."""

import json
import logging
import os
import sys
from concurrent.futures import ThreadPoolExecutor

import coord

VALUE_BYTES = 50_000
#: The events of this worker's leader hook.
events = []


def lead(leadership):
    events.append("elected")
    leadership.stopping.wait()
    events.append("deposed")


def write(count, keys=30, threads=30, timeout=None):
    """Store `count` documents, and return the names of the errors."""

    def put(number):
        try:
            here.config.put(f"document/{number % keys}", os.urandom(VALUE_BYTES), timeout=timeout)
        except (coord.Unavailable, coord.OutcomeUnknown) as error:
            return type(error).__name__

    with ThreadPoolExecutor(threads) as pool:
        return [error for error in pool.map(put, range(count)) if error]


def read(count, timeout):
    """Read `count` documents concurrently, and return their total size."""
    with ThreadPoolExecutor(count) as pool:
        return sum(pool.map(lambda number: len(here.config.get(f"document/{number}", timeout=timeout)), range(count)))


if __name__ == "__main__":
    logging.basicConfig(level=logging.DEBUG, format="%(asctime)s %(message)s")
    here = coord.from_env()
    for line in sys.stdin:
        try:
            answer = eval(line)
        except coord.Unavailable, coord.OutcomeUnknown:
            logging.exception(line)
            answer = None
        print(json.dumps(answer, default=str), flush=True)
    here.stop()
