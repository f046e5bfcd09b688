"""Keeps leading beyond the 10 s after which coord reports a hook without `volunteer`."""

import threading

import coord

here = coord.from_env(data_dir="shared")
election = here.election("mail")
elected = threading.Event()


@election.on_elected
def send(leadership):
    elected.set()
    leadership.stopping.wait()


election.volunteer()
with here:
    elected.wait()
    here.wait(13)
    print("leader:", election.is_leader)
    print("exiting")
