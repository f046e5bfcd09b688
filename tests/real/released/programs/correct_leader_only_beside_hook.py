"""Calls a `leader_only` function before serving, in an election of its own, and later in the election of its hook."""

import threading
import time

import coord

here = coord.from_env(data_dir="shared")
elected = threading.Event()


@here.on_leader
def lead(leadership):
    elected.set()
    leadership.stopping.wait()


@here.leader_only("migration")
def migrate():
    print("migrated")
    return True


@here.leader_only("leader")
def clean_up():
    print("cleaned up")


while not migrate():
    time.sleep(1)
with here:
    elected.wait()
    clean_up()
    print("exiting")
