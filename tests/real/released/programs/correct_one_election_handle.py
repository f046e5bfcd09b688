"""Uses one handle for its hooks, for `volunteer`, for `is_leader` and for `resign`."""

import threading

import coord

here = coord.from_env(data_dir="shared")
election = here.election("mail")
elected = threading.Event()
revoked = threading.Event()


@election.on_elected
def start_sending(leadership):
    elected.set()


@election.on_revoked
def stop_sending(leadership, reason):
    revoked.set()


election.volunteer()
with here:
    elected.wait()
    print("leader:", election.is_leader)
    election.resign()
    revoked.wait()
    print("leader:", election.is_leader)
    print("exiting")
