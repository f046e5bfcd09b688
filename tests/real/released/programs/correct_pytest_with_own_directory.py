"""Runs a test of pytest that shares its `tmp_path` between a handle from `from_env` and one from `coord.open`."""

import os
import subprocess
import sys
from pathlib import Path

TEST = """
import coord

def test(tmp_path):
    here = coord.from_env(data_dir=tmp_path)
    with here.lock("report"), coord.open(data_dir=tmp_path, registry=None) as other:
        assert other.lock("report").acquire(blocking=False) is None
    here.stop()
"""
Path("test_shop.py").write_text(TEST)
os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
command = [sys.executable, "-m", "pytest", "--assert=plain", "-p", "coord.testing.plugin", "--basetemp=base"]
print(subprocess.run(command, capture_output=True, check=False).returncode)
print("exiting")
