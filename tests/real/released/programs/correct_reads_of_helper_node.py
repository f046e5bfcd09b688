"""Reads through a `Node` in a helper process. Without a quorum, it uses `max_age`, and a client uses its `cache`."""

import math
import os
from contextlib import ExitStack

import coord

ports = os.environ["FREE_PORTS"].split()
peers = {name: f"tcp://127.0.0.1:{port}" for name, port in zip("abc", ports, strict=True)}
options = coord.Options(default_timeout=60)
with ExitStack() as running:
    node, *others = (
        coord.Node(name, bind=peers[name], peers=peers, data_dir=name, options=options, registry=None, mode=mode)
        for name, mode in (("a", "process"), ("b", "thread"), ("c", "thread"))
    )
    for member in (node, *others):
        member.start(60)
        running.callback(member.stop, 0)
    revision = node.config.put("flags/a", True)
    print(node.config["flags/a"], node.config.keys("flags/"), node.counter("visits").add())
    client = coord.connect(peers["a"], cache=["flags/"], options=options)
    running.callback(client.stop, 0)
    print(client.config.get("flags/a", min_revision=revision))

    for member in others:
        member.stop(0)
    print(node.config.get("flags/a", max_age=math.inf), node.config.items("flags/", max_age=math.inf))
    print(node.counter("visits").get(max_age=math.inf), client.config["flags/a"])
    print("exiting")
