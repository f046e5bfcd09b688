"""Runs as a systemd unit, with an absolute data directory, and with a relative one that already has data."""

import os
from pathlib import Path

import coord

for name in ("PYTEST_CURRENT_TEST", "CI", "MANAGERPID"):
    os.environ.pop(name, None)
coord.open(data_dir=Path("shared").absolute()).stop()
os.environ["SYSTEMD_EXEC_PID"] = str(os.getpid())
for path in (Path("state").absolute(), "shared"):
    with coord.from_env(data_dir=path) as here:
        print(here.config.update("starts", lambda count: count + 1, default=0))
print("exiting")
