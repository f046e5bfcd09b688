"""Imports the application on a container platform, as a build does, and then uses a group in memory."""

import os

import coord

for name in ("PYTEST_CURRENT_TEST", "CI", "COORD_SINGLE_MACHINE"):
    os.environ.pop(name, None)
os.environ["DYNO"] = "run.1"
here = coord.from_env(data_dir="shared")


@here.schedule("report", 60)
def report(due):
    pass


with coord.Node(registry=None) as node, node.lock("billing"):
    print(os.path.exists("shared"))
    print("exiting")
