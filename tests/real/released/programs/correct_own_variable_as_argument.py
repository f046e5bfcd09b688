"""Reads a variable of its own, whose name resembles a guess at the group's address, and passes it to `from_env`."""

import os

import coord

os.environ["COORD_NODE"] = "web1"
with coord.from_env(data_dir="shared", name=os.environ["COORD_NODE"]) as here:
    here.config["greeting"] = "hello"
    print(here.config["greeting"])
    print("exiting")
