"""Sets its variables before `from_env`, beside those that Kubernetes sets for a Service named coord."""

import os

import coord

os.environ["COORD_DATA_DIR"] = "shared"
os.environ["COORD_GROUP"] = "shop"
os.environ["COORD_SERVICE_HOST"] = "127.0.0.1"
os.environ["COORD_PORT"] = "tcp://127.0.0.1:" + os.environ["FREE_PORTS"].split()[0]
with coord.from_env() as here:
    print(here.group)
    print("exiting")
