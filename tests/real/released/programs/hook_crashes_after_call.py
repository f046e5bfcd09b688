"""Crashes in an `on_leader` function after its own `leader_only` call, so that another candidate takes over."""

import threading

import coord

here = coord.from_env(data_dir="shared")
called = threading.Event()


@here.leader_only("leader")
def tick():
    print("tick")


@here.on_leader
def lead(leadership):
    tick()
    called.set()
    raise ConnectionError


with here:
    called.wait()
    with here.election("leader").lead():
        print("successor")
    print("exiting")
