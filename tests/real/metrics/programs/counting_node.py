"""Prints the path of coord, and takes a lock 20 times. A line of input stops its node, and another line ends it."""

import sys

import prometheus_client

import coord

print(coord.__file__, flush=True)
requests = prometheus_client.Counter("requests", "The host's own.")
requests.inc()
with coord.Node("a") as node:
    for number in range(20):
        with node.lock("l"):
            node.config["k"] = number
    print("ready", flush=True)
    sys.stdin.readline()
print("stopped", flush=True)
sys.stdin.readline()
