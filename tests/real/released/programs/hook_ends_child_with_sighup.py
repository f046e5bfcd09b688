"""Starts a process from a leader hook. Outside uWSGI, SIGHUP ends that process, and nothing warns about a stop."""

import signal
import subprocess
import sys
import threading

import coord

signal.signal(signal.SIGHUP, signal.SIG_DFL)  # nohup would make the child ignore the signal
here = coord.from_env(data_dir="shared")
done = threading.Event()


@here.on_leader
def lead(leadership):
    child = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(30)"])
    child.send_signal(signal.SIGHUP)
    print("ended by SIGHUP:", child.wait() == -signal.SIGHUP, flush=True)
    done.set()
    leadership.stopping.wait()


here.start()
done.wait()
print("blocked:", signal.SIGHUP in signal.pthread_sigmask(signal.SIG_BLOCK, []))
print("exiting")
