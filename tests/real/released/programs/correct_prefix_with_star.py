"""Deletes keys that contain a star, and requires that they are gone."""

import subprocess
import sys

import coord

with coord.from_env(data_dir="shared", options=coord.Options(default_timeout=60)) as here:
    for key in "routes/*", "sums/2*3", "sums/2*4", "sums/2+2":
        here.config[key] = 1
    print(here.config.delete("routes/*"), here.config.delete_prefix("sums/2*3"))
    arguments = [sys.executable, "-m", "coord.cli", "delete", "--prefix", "sums/2*4", "-d", "shared"]
    print(subprocess.run(arguments, capture_output=True).returncode)
    with here.config.transaction() as change:
        change.require_empty("sums/2*3")
        change.put("done", True)
    print(here.config.keys())
    print("exiting")
