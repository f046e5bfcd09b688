"""A client that forks a child for each line of input."""

import os
import sys

import prometheus_client

import coord

own = prometheus_client.Gauge("own", "Of the application.", multiprocess_mode="livemostrecent")
with coord.from_env(name="w") as here:
    here.config["started"] = True
    print(flush=True)
    for _ in sys.stdin:
        if not (child := os.fork()):
            own.set(7)
            os._exit(0)
        os.waitpid(child, 0)
        print(flush=True)
