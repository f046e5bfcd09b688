"""Replaces a relative data directory through a variable, and runs a script that has the same variable."""

import os
import subprocess
import sys

import coord

os.environ.pop("PYTEST_CURRENT_TEST", None)
os.environ["COORD_DATA_DIR"] = os.path.abspath("state")
script = 'import coord\nwith coord.from_env(data_dir="shared") as here: print(here.config["flag"])'
with coord.from_env(data_dir="shared") as here:
    here.config["flag"] = "shared with the script"
    subprocess.run([sys.executable, "-c", script], check=True)
    print(os.path.exists("shared"))
    print("exiting")
