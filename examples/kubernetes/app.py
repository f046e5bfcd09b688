"""A web application with shared settings, a lock and a scheduled job. Run it with `gunicorn app:app`."""

import logging

from coordination import here
from flask import Flask, request

import coord
from coord.contrib.flask import Coord

log = logging.getLogger("orders")
app = Flask(__name__)
Coord(here, app)  # runs the schedule in the server's workers


@app.get("/")
def home():
    return "orders"  # still served while the group is down


@app.put("/settings/<name>")
def put_setting(name):
    return {"revision": here.config.put(f"settings/{name}", request.get_data(as_text=True), timeout=2)}


@app.post("/export")
def export():
    hold = here.lock("export").acquire(timeout=2)
    if hold is None:
        return {"error": "the export lock is not available"}, 409
    with hold:
        log.info("export %d started", hold.token)
        here.config.put("export/token", hold.token, timeout=2)  # your work goes here
        log.info("export %d finished", hold.token)
        return {"token": hold.token}


@here.schedule("report", 5)
def report(due):
    log.info("report for %s", due.isoformat())


@app.errorhandler(coord.Unavailable)
def unavailable(error):
    return {"error": str(error)}, 503


@app.errorhandler(coord.OutcomeUnknown)
def outcome_unknown(error):
    log.error("check the outcome of %s: %s", request.path, error)
    return {"error": "the request may have taken effect"}, 500  # 503 would invite a retry
