"""Forks while a thread imports the etcd backend, and prints the exit status of a child that uses this backend."""

import os
import signal
import sys
import threading

import coord
from coord._platform import forks

forks._IMPORT_STALL_SECONDS = 60.0
under_way = threading.Event()
forking = threading.Event()


class Slow:
    def find_spec(name, path=None, target=None):
        if name == "coord._backends.etcd.engine":
            under_way.set()
            forking.wait(60)


sys.meta_path.insert(0, Slow)
thread = threading.Thread(target=coord.Client, args=["etcd://127.0.0.1:1"])
thread.start()
under_way.wait()
os.register_at_fork(before=forking.set)  # the hook that was registered last is called first
child = os.fork()
if not child:
    signal.alarm(60)
    coord.Client("etcd://127.0.0.1:1")
    os._exit(0)
print(os.waitpid(child, 0)[1])
thread.join()
