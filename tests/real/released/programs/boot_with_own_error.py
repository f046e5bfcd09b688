"""Catches a timeout of a lock while a gunicorn worker loads, and then stops the server with its own error."""

import os
import subprocess
import sys
from pathlib import Path

import gunicorn  # noqa: F401

Path("gunicorn.conf.py").write_text("def worker_exit(server, worker):\n    print('worker_exit', flush=True)\n")
Path("shop.py").write_text("""
import os
import coord

here = coord.from_env(data_dir=f"{os.getcwd()}/shared")
with coord.from_env(data_dir=f"{os.getcwd()}/shared") as other, other.lock("migrate"):
    try:
        with here.lock("migrate", timeout=0.1):
            pass
    except coord.LockTimeout as error:
        raise RuntimeError("Another process is migrating.") from error
""")
command = [sys.executable, "-m", "gunicorn", "--bind", f"unix:{os.getcwd()}/web", "shop:app"]
variables = {**os.environ, "XDG_RUNTIME_DIR": os.getcwd()}
done = subprocess.run(command, capture_output=True, text=True, timeout=60, env=variables)
print(done.returncode, done.stdout.splitlines()[0], "Another process is migrating." in done.stderr)
print("exiting")
