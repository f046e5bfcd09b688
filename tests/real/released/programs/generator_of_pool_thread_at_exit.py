"""Exits while a generator that a pool's thread has started is suspended inside a block."""

from concurrent.futures import ThreadPoolExecutor

import coord

here = coord.from_env(data_dir="shared")


def read_rows():
    with here.lock("table"):
        yield "first row"
        yield "second row"


pool = ThreadPoolExecutor(1)
rows = read_rows()
print(pool.submit(next, rows).result())
print("exiting")
