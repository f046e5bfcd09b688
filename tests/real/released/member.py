"""A member or client that evaluates each line of its stdin, and prints the result as JSON.

Usage: python member.py ENTRY_POINT ARGUMENTS. The functions declare the jobs as the program that stored them did.
"""

import json
import os
import sqlite3
import sys
import time
import traceback
from datetime import UTC, datetime

import prometheus_client

import coord

CHRISTMAS = datetime(2026, 12, 25, 1, tzinfo=UTC)
LATER = CHRISTMAS.replace(year=2036, microsecond=250000)
#: An interval that is due in May 2017, November 2026 and April 2036.
ERA = 299_000_000

runs = []
tokens = {}
sets = {}


def entries():
    """Return all entries, including coord's own. Older releases list those without being asked."""
    found = node.config.entries(linearizable=True) + node.config.entries("coord/", linearizable=True)
    return {entry.key: entry for entry in found}.values()


def keys():
    """Describe all keys except those that may end or appear during a test. Each ttl is rounded to days."""
    return {
        entry.key: [
            entry.value,
            entry.revision,
            entry.created,
            entry.version,
            entry.expires and round(entry.expires / 86400),
        ]
        for entry in entries()
        if not entry.key.endswith(("ephemeral", "brief", "doubt"))
        and not any(part in entry.key for part in ("/workers/", "/once-rests/", "coord/serving/"))
    }


def lasting_keys():
    """Describe the keys that last until March 2036. On PostgreSQL, a ttl elapses even while no process runs."""
    return {
        entry.key: [
            len(entry.value) if entry.key.startswith("large/") else entry.value,
            entry.revision,
            entry.created,
            entry.version,
            entry.expires is None,
        ]
        for entry in entries()
        if not entry.session and (entry.expires is None or time.time() + entry.expires > 2.09e9)
    }


def registers():
    return {name: list(node.register(name).entry()) for name in node.registers()}


def decisions():
    return {name: node.decided(name) for name in node.registers(decisions=True)}


def members():
    return {member.name: member.voter for member in node.cluster.members()}


def started_at():
    samples = [sample for family in prometheus_client.REGISTRY.collect() for sample in family.samples]
    return [sample.value for sample in samples if sample.name == "coord_elastic_started_empty_timestamp_seconds"]


def connect():
    return sqlite3.connect("orders.db")


def job(name, key, **more):
    return node.once(name, key=key, on_busy="wait", timeout=60, **more)(lambda: None).run().outcome


def order(at, key):
    return job(f"{at}/order", key, lock_per_key=True, attempts=2, retry=0)


def schedule(name, when, **more):
    return node.schedule(name, when, **more)(lambda due: runs.append([name, due.timestamp()]))


def yearly(name):
    return schedule(name, "0 2 25 12 *", tz="Europe/Berlin", grace=1)


def declare_v3(at, interval):
    """Declare the schedules and shard sets, and return the outcome of repeating a backfill."""
    schedule(f"{at}/done", interval)
    schedule(f"{at}/fails", interval, attempts=1)
    schedule(f"{at}/cut-off", interval)
    share(f"{at}-mail", count=8)
    share(f"{at}-sync", prefix=f"{at}/tenants/")
    return schedule(f"{at}/nightly", "0 2 * * *", tz="Europe/Berlin").run(due=CHRISTMAS).outcome


def share(name, **items):
    def work(shard):
        tokens[f"{name} {shard.item}"] = shard.token
        shard.stopping.wait()

    node.shards(name, **items).on_assigned(work)


def declare_v5(at):
    return {
        "at-once": schedule(f"{at}/at-once", ERA, immediately=True),
        "pending": schedule(f"{at}/pending", ERA, immediately=True),
        "gave-up": schedule(f"{at}/gave-up", ERA, immediately=True, attempts=1, replace=True),
        "jittered": schedule(f"{at}/jittered", ERA, jitter=86400),
        "backfilled": schedule(f"{at}/backfilled", ERA),
        "replaced": schedule(f"{at}/replaced", ERA, replace=True),
    }


def declare_set(name):
    def run(item, due):
        runs.append([name, item, due.timestamp()])

    sets[name] = node.schedule_set(name, tz="Europe/Berlin", immediately=True, attempts=2, retry=1, max_running=3)(run)


def fill_set(name):
    for item, when in {
        "recurring": ERA,
        "paused": ERA,
        "single": LATER,
        "failed": CHRISTMAS,
        "completed": CHRISTMAS,
        "cut-off": CHRISTMAS,
    }.items():
        sets[name].set(item, when)
    sets[name].set("müller/50%", "0 2 25 12 *", tz="America/New_York")


def timetables():  # the next due time of a cron expression depends on the day
    return {
        f"{name} {item}": [str(each.when), each.tz, isinstance(each.when, str) or each.next_due.timestamp()]
        for name in sets
        for item, each in sets[name].items().items()
    }


def declare_v8():
    sets["mail"] = node.schedule_set("mail", grace=60, retry=600)(lambda item: runs.append(item))


if __name__ == "__main__":
    arguments = json.loads(sys.argv[2])
    options = coord.Options(default_timeout=60, **arguments.pop("options", {}))
    node = getattr(coord, sys.argv[1])(group="released", options=options, **arguments)
    if sys.argv[1] == "Node":
        node.start(timeout=60)
    for line in sys.stdin:
        try:
            reply = {"result": eval(line)}
        except Exception:
            reply = {"error": traceback.format_exc()}
        print(json.dumps(reply, default=repr), flush=True)
    os._exit(0)
