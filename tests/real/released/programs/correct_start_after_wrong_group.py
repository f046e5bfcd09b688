"""Opens a directory under the wrong group name, and then under the right one. Its data and status are intact."""

import json
import subprocess
import sys

import coord

settings = {"data_dir": "data", "options": coord.Options(default_timeout=60)}
with coord.Node(group="shop", **settings) as node:
    node.config["key"] = 1
try:
    coord.Node(group="other", **settings).start()
except coord.IdentityError:
    print("refused")
with coord.Node(group="shop", **settings) as node:
    command = [sys.executable, "-m", "coord.cli", "status", "-d", "data", "-o", "json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    print(node.config["key"], done.returncode, "start_errors" in json.loads(done.stdout))
    print("exiting")
