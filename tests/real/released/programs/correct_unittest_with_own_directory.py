"""Runs a test of unittest that uses a temporary directory through two handles, and starts only one of them."""

import subprocess
import sys
from pathlib import Path

TEST = """
import tempfile, unittest
import coord

class Test(unittest.TestCase):
    def test(self):
        with tempfile.TemporaryDirectory() as directory, coord.from_env(data_dir=directory) as first:
            second = coord.from_env(data_dir=directory)
            with first.lock("report"):
                print(second.lock("report").acquire(blocking=False) is None)
            second.stop()
"""
Path("test_shop.py").write_text(TEST)
command = [sys.executable, "-W", "ignore", "-m", "unittest", "test_shop"]
done = subprocess.run(command, capture_output=True, text=True, check=False)
print(done.returncode, done.stdout.strip())
print("exiting")
