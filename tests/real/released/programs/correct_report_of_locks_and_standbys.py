"""Finds a lock's holder and waiter by the report's counts, and an election's standby by the work that it serves."""

import json
import threading
import time

import coord


def wait_for_lock():
    with waiter.lock("report"):
        print("the waiter got the lock")


def sessions_once(is_complete):
    while True:
        rows = {row["owner"]: row for row in json.loads(holder.health().report()).get("sessions", ())}
        if rows.keys() >= {"holder", "waiter"} and is_complete(rows["holder"]) and is_complete(rows["waiter"]):
            return [rows["holder"], rows["waiter"]]
        time.sleep(0.1)


settings = {"data_dir": "shared", "options": coord.Options(default_timeout=60), "registry": None}
with coord.open(process="holder", **settings) as holder, coord.open(process="waiter", **settings) as waiter:
    thread = threading.Thread(target=wait_for_lock)
    with holder.lock("report"):
        thread.start()
        print([(row["locks_held"], row["locks_awaited"]) for row in sessions_once(lambda row: row["requests"])])
    thread.join()
    with holder.election("beat").lead(60):
        standby = waiter.election("beat")
        standby.volunteer()
        print([row["serves"] for row in sessions_once(lambda row: row["serves"])])
        standby.close()
    print("exiting")
