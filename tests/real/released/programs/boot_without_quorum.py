"""Boots while the other two members are down, and continues without the group."""

import os

import coord

ports = os.environ["FREE_PORTS"].split()
peers = {name: f"tcp://127.0.0.1:{port}" for name, port in zip("abc", ports, strict=True)}
here = coord.from_env(data_dir="shared", name="a", bind=peers["a"], peers=peers)
try:
    with here.lock("migration", timeout=1):
        print("migrated")
except coord.LockTimeout, coord.Unavailable:
    print("skipped the migration")
print("exiting")
