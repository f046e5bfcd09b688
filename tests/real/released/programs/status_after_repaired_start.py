"""Checks `coord status -o json` as a monitoring script does, after a failed start and a successful retry."""

import json
import os
import socket
import subprocess
import sys

import coord


def status():
    command = [sys.executable, "-m", "coord.cli", "status", "-d", "data", "-o", "json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.returncode, json.loads(done.stdout)


port = int(os.environ["FREE_PORTS"].split()[0])
address = f"tcp://127.0.0.1:{port}"
settings = {"bind": address, "peers": {"a": address}, "data_dir": "data", "options": coord.Options(default_timeout=60)}
with coord.Node("a", **settings) as node:
    node.config["key"] = 1
with socket.create_server(("127.0.0.1", port)):
    try:
        coord.Node("a", **settings).start()
    except coord.ConfigurationError:
        code, record = status()
        print("failed:", code, len(record["start_errors"]))
with coord.Node("a", **settings) as node:
    node.config["key"] = 2
    code, record = status()
    critical = [problem["kind"] for problem in record["problems"] if problem["severity"] == "critical"]
    print("running:", code, critical, "start_errors" in record)
    print("exiting")
