"""An application that starts its coordinator and takes a lock, while uWSGI loads it. It reports what it observed."""

import json
import os
import threading

import coord
from coord.contrib.wsgi import serve

if os.environ["RULE"] == "open":
    here = coord.open(data_dir=os.environ["DATA"], on_fork="attach", lazy=True)
else:
    here = coord.from_env(data_dir=os.environ["DATA"])


@here.on_leader
def lead(leadership):
    here.config["leader"] = os.getpid()
    yield


if os.environ["RULE"] == "open":
    here.start()
else:
    serve(here)
loaded, changes = {"error": ""}, []
try:
    with here.lock("migrate"):
        if os.environ.get("WATCH"):
            watch = here.config.watch("leader", callback=lambda event: changes.append(event.value))
except coord.ConfigurationError as error:
    loaded["error"] = str(error)
loaded["threads"] = [thread.name for thread in threading.enumerate() if thread is not threading.current_thread()]


def application(environ, start_response):
    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps({**loaded, "changes": changes, "leader": here.config.get("leader")}).encode()]
