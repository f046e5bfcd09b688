"""Puts `locked` below a Flask route, and returns a response whose body is complete."""

import flask

import coord
from coord.contrib.flask import Coord

here = coord.from_env(data_dir="shared")
app = flask.Flask("shop")
Coord(here, app)


@app.get("/")
@here.locked("payments")
def pay():
    return flask.Response(["locked: ", str(here.lock("payments").locked())])


print(app.test_client().get("/").text)
print("exiting")
