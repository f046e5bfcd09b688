"""Catches the error of a read while the worker that runs the member is paused, and continues after it has resumed."""

import os
import signal
import subprocess
import sys

import coord

WORKER = """
import sys, coord
with coord.open(data_dir="shared", mode="thread", options=coord.Options(default_timeout=60)) as here:
    here.config["key"] = 1
    print(flush=True)
    sys.stdin.read()
"""

with subprocess.Popen([sys.executable, "-c", WORKER], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker:
    worker.stdout.readline()
    with coord.open(data_dir="shared", options=coord.Options(default_timeout=60)) as here:
        worker.send_signal(signal.SIGSTOP)
        os.waitpid(worker.pid, os.WUNTRACED)
        try:
            here.config.get("key", linearizable=True, timeout=0.2)
        except coord.Unavailable:
            print("unavailable")
        finally:
            worker.send_signal(signal.SIGCONT)
        print(here.config.get("key", linearizable=True))
        print("exiting")
