"""Runs a job with two Flask applications. The program keeps the first one, and drops the latest one."""

import gc

import flask

import coord
import coord.testing
from coord.contrib.flask import Coord

here = coord.from_env(data_dir="shared")


@here.schedule("report", "0 2 * * *")
def send_report():
    print("ran in", flask.current_app.name)


def create_app(name):
    app = flask.Flask(name)
    app.teardown_appcontext(lambda error: print("left", name))
    Coord(here, app)
    return app


admin = create_app("admin")
create_app("shop")
gc.collect()
with coord.testing.in_memory(here, serve=False):
    send_report.trigger()
print("exiting")
