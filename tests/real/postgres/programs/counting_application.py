"""A Flask and Celery application that connects before its server forks, and counts under a lock in each worker.

The variable FRAMEWORK names the server.
"""

import os

import celery
import flask

import coord
import coord.contrib.celery
import coord.contrib.flask

here = coord.from_env(data_dir="unused")
here.default_timeout = 60
here.config["parent"] = os.getpid()
tasks = celery.Celery(broker="memory://")
web = flask.Flask(__name__)
if os.environ["FRAMEWORK"] == "gunicorn":
    coord.contrib.flask.Coord(here, web)


@web.get("/")
def count():
    with here.lock("count"):
        here.config["count"] = value = here.config.get("count", 0, linearizable=True) + 1
    return {"pid": os.getpid(), "count": value}


@celery.signals.worker_process_init.connect
def count_in_child(**_):
    here.config[f"children/{os.getpid()}"] = count()
