"""Runs as a systemd unit whose variable replaces a linked directory, beside a script with a throwaway group."""

import os
import subprocess
import sys
from pathlib import Path

import coord

for name in ("PYTEST_CURRENT_TEST", "CI", "MANAGERPID"):
    os.environ.pop(name, None)
Path("release").mkdir()
Path("state").mkdir()
os.environ.update(SYSTEMD_EXEC_PID=str(os.getpid()), COORD_DATA_DIR=os.path.abspath("release/shared"))
if sys.platform != "win32":
    Path("release/shared").symlink_to("../state")
script = """
import coord, tempfile
with tempfile.TemporaryDirectory() as path, coord.open(data_dir=path) as here:
    print(here.config.get("flag"))
"""
with coord.from_env(data_dir="shared") as here:
    here.config["flag"] = "only in the service"
    subprocess.run([sys.executable, "-c", script], check=True)
    print(here.config["flag"])
    print("exiting")
