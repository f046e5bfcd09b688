"""Forks with a started node, and checks that the child cannot use it. The child outlives its parent.

Argument: a directory for the socket and the data. The child exits when its stdin is closed.
"""

import os
import sys

import coord

directory = sys.argv[1]
node = coord.Node("a", bind=f"ipc://{directory}/a", data_dir=f"{directory}/data").start()
made_before = coord.Node()
node.config["k"] = 1
watch = node.config.watch()
child = os.fork()
if child == 0:
    cfg = node.config
    calls = [
        lambda: cfg["k"],
        lambda: len(cfg),
        lambda: cfg.put("k", 2),
        lambda: cfg.put_async("k", 2),
        cfg.age,
        cfg.watch,
        lambda: cfg.get("k", linearizable=True),
        node.status,
        node.start,
        node.__enter__,
        node.cluster.leader,
        lambda: cfg.update("k", lambda value: 2),
        lambda: cfg["k"],
    ]
    for call in calls:
        try:
            call()
        except coord.ForkedError:
            continue
        os._exit(1)
    node.stop()
    with made_before:
        made_before.config["k"] = "child"
        assert made_before.config["k"] == "child"
    # This child outlives its parent, and must not keep the data directory locked.
    print("forked", flush=True)
    sys.stdin.read()
    os._exit(0)
sys.stdout.flush()
node.config["k"] = 2
assert node.config["k"] == 2
os._exit(0)
