"""Connects to a member by its host name, which the client has to look up first."""

import os

import coord

port = os.environ["FREE_PORTS"].split()[0]
with (
    coord.Node("a", bind=f"tcp://127.0.0.1:{port}", registry=None),
    coord.Client(f"tcp://localhost:{port}", registry=None) as client,
):
    client.config.put("key", 1, timeout=60)
    print(client.config["key"])
    print("exiting")
