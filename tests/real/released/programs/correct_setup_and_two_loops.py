"""Calls a setup step and a loop from one `on_leader` function, and gives a second loop its own election."""

import threading

import coord

here = coord.from_env(data_dir="shared")
refunds = here.election("refunds")
polling = threading.Semaphore(0)


def prepare():
    print("prepared")


def poll(leadership):
    polling.release()
    leadership.stopping.wait()


@here.on_leader
def lead(leadership):
    prepare()
    poll(leadership)


refunds.on_elected(poll)
refunds.on_revoked(lambda: None)
refunds.on_revoked(lambda: None)
refunds.volunteer()
with here:
    polling.acquire()
    polling.acquire()
    print("value:", here.election("leader").leader().value)
    standby = here.election("refunds")
    standby.volunteer()
    print("leaders:", refunds.is_leader, standby.is_leader, here.election("other").is_leader)
    print("exiting")
