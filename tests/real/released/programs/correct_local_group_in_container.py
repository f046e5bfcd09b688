"""Runs a fixed group in one container without a volume, as an application's own tests do."""

import os

import coord

os.environ.pop("COORD_SINGLE_MACHINE", None)
os.environ["DYNO"] = "web.1"
ports = os.environ["FREE_PORTS"].split()
peers = {name: f"tcp://127.0.0.1:{port}" for name, port in zip("abc", ports, strict=True)}
nodes = [coord.Node(name, bind=peers[name], peers=peers, data_dir=name, registry=None) for name in peers]
for node in nodes:
    node.start()
nodes[0].config.put("key", 1, timeout=60)
print(nodes[0].config["key"])
print("exiting")
for node in nodes:
    node.stop(0)
