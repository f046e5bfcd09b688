"""A Flask application that counts its requests."""

import os

from flask import Flask

from real.contrib.coordination import here

app = Flask(__name__)


@app.get("/")
def count() -> dict[str, int]:
    return {"pid": os.getpid(), "count": here.config.update("count", lambda count: count + 1, default=0)}
