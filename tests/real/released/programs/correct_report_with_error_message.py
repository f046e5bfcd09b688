"""Reads a failed job's message and the config keys from `health().report()`, as a script that sends alerts does."""

import json
import logging
import time
from contextlib import suppress

import coord

logging.disable(logging.ERROR)

with coord.open(data_dir="shared", options=coord.Options(default_timeout=60), registry=None) as here:

    @here.once("export", key=lambda: "monday")
    def export():
        raise OSError("the disk is full")

    here.config["flags/export"] = True
    with suppress(OSError):
        export()
    while "failed" not in str((report := json.loads(here.health().report())).get("problems")):
        time.sleep(0.1)
    print([problem["text"] for problem in report["problems"] if problem["name"] == "export"])
    print([job["error"] for job in report["jobs"]])
    print([row["key"] for row in report["keys"] if not row["key"].startswith("coord/")])
    print("exiting")
