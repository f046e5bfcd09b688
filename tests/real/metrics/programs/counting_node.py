"""Takes a lock 20 times. It stops its node after a line of input, and exits after another line."""

import sys

import prometheus_client

import coord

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
