"""Starts a fixed group with all three members, and later with only two of them."""

import os
from contextlib import ExitStack

import coord

ports = os.environ["FREE_PORTS"].split()
peers = {name: f"tcp://127.0.0.1:{port}" for name, port in zip("abc", ports, strict=True)}
for names in ("abc", "ab"):
    with ExitStack() as running:
        nodes = [coord.Node(name, bind=peers[name], peers=peers, data_dir=name, registry=None) for name in names]
        for node in nodes:
            node.start()
            running.callback(node.stop, 0)
        print("starts:", nodes[0].config.update("starts", lambda count: count + 1, default=0, timeout=60))
print("exiting")
