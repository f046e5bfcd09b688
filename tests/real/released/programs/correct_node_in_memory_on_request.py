"""Runs a member with peers that keeps its data in memory, and says so with data_dir=None."""

import os

import coord

address = "tcp://127.0.0.1:" + os.environ["FREE_PORTS"].split()[0]
with coord.Node("a", bind=address, peers={"a": address}, data_dir=None, registry=None) as node:
    node.config.put("key", 1, timeout=60)
    print(node.config["key"])
    print("exiting")
