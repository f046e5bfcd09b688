"""Passes a timeout to a read while gunicorn loads the application, and uses a default if the group is unavailable."""

import os
import subprocess
import sys
from pathlib import Path

import gunicorn  # noqa: F401

Path("shop.py").write_text("""
import os, sys
import coord

here = coord.from_env(endpoints=f"ipc://{os.getcwd()}/absent")
try:
    limit = here.config.get("limit", 10, timeout=0.5)
except coord.Unavailable:
    limit = 5
print("limit", limit, flush=True)
os._exit(0)
""")
command = [sys.executable, "-m", "gunicorn", "--preload", "--bind", f"unix:{os.getcwd()}/web", "shop:app"]
print(subprocess.run(command, capture_output=True, text=True, timeout=60).stdout.strip())
print("exiting")
