"""Reads the report as a monitoring script does, while one worker holds a lock and another worker waits for it."""

import json
import threading
import time

import coord


def wait_for_lock():
    with waiter.lock("report"):
        print("the waiter got the lock")


def requests():
    sessions = json.loads(holder.health().report()).get("sessions", ())
    return sorted((row["owner"], row["requests"]) for row in sessions if row["requests"])


settings = {"data_dir": "shared", "options": coord.Options(default_timeout=60), "registry": None}
with coord.open(process="holder", **settings) as holder, coord.open(process="waiter", **settings) as waiter:
    thread = threading.Thread(target=wait_for_lock)
    with holder.lock("report"):
        thread.start()
        while len(found := requests()) < 2:
            time.sleep(0.1)
        print(found)
    thread.join()
    print("exiting")
