"""Catches `Unavailable` from `start`, because no member listens at its endpoint."""

import os

import coord

port = os.environ["FREE_PORTS"].split()[0]
here = coord.from_env(endpoints=f"tcp://127.0.0.1:{port}")
try:
    here.start(timeout=1)
except coord.Unavailable:
    print("continuing without the group")
print("exiting")
