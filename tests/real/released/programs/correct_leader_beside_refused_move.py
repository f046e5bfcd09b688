"""Keeps its term and its shard item through `coord move` commands that do not close the group."""

import queue
import subprocess
import sys

import coord

here = coord.from_env(data_dir="shared")
terms = queue.SimpleQueue()


def work(leadership):
    terms.put(leadership)
    leadership.stopping.wait()


here.on_leader(work)
here.shards("feeds", count=1).on_assigned(work)
with here:
    started = terms.get(), terms.get()
    for arguments in ["--to", "nothing"], ["--undo"]:
        command = [sys.executable, "-m", "coord", "move", "-d", "shared", "--timeout=60", *arguments]
        print("status:", subprocess.run(command, capture_output=True).returncode)
    here.config["k"] = 1
    print("stopping:", [term.stopping.is_set() for term in started])
    print("exiting")
