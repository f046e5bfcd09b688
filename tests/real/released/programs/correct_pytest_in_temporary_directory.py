"""Runs a test of pytest that changes into a directory from `tempfile`, and shares a group there between two handles."""

import os
import subprocess
import sys
from pathlib import Path

TEST = """
import contextlib, tempfile
import coord

def test():
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        here = coord.from_env(data_dir="shared")
        here.config["written"] = True
        with coord.open(data_dir="shared") as other:
            assert other.config.get("written")
        here.stop()
"""

Path("test_shop.py").write_text(TEST)
os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
command = [sys.executable, "-m", "pytest", "--assert=plain", "-p", "coord.testing.plugin"]
print(subprocess.run(command, capture_output=True, check=False).returncode)
print("exiting")
