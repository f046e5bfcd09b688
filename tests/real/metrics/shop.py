"""The Flask application of the deployment guide. A file in the directory `$FAULTS` makes the work of that name fail."""

import os
from pathlib import Path

from flask import Flask
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.multiprocess import MultiProcessCollector

import coord
from coord.contrib.flask import Coord

here = coord.from_env(data_dir="shared")
app = Flask(__name__)
Coord(here, app)


def work(name):
    if Path(os.environ["FAULTS"], name).exists():
        raise RuntimeError(f"the {name} is broken")


@here.schedule("report", 2)
def report(due):
    work("job")


@here.on_leader
def lead(leadership):
    while not leadership.stopping.wait(0.5):
        work("leader")


@here.shards("mail", count=1).on_assigned
def poll(shard):
    while not shard.stopping.wait(0.5):
        work("shard")


@app.get("/metrics")
def metrics():
    registry = CollectorRegistry()
    MultiProcessCollector(registry)
    return generate_latest(registry), {"Content-Type": "text/plain; version=0.0.4"}
