"""Has the empty variables of a Compose file, and declares that it is meant to run on one machine of a platform."""

import os

import coord

os.environ.pop("PYTEST_CURRENT_TEST", None)
os.environ.update(COORD_ENDPOINTS="", COORD_PEERS="", COORD_SINGLE_MACHINE="1", DYNO="web.1")
with coord.from_env(data_dir="shared") as here, here.lock("billing"):
    print("locked")
    print("exiting")
