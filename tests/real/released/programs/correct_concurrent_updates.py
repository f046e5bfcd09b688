"""Threads update one key, while another update's function waits for them."""

import threading
from concurrent.futures import ThreadPoolExecutor

import coord

started, finished = threading.Event(), threading.Event()


def add_last(count):
    started.set()
    finished.wait()
    return count + 100


with coord.from_env(data_dir="shared") as here, ThreadPoolExecutor(5) as pool:
    slow = pool.submit(here.config.update, "count", add_last, default=0, timeout=60)
    started.wait()
    quick = [pool.submit(here.config.update, "count", lambda n: n + 1, default=0, timeout=60) for _ in range(4)]
    print(sorted(call.result() for call in quick))
    finished.set()
    print(slow.result())
    print("exiting")
