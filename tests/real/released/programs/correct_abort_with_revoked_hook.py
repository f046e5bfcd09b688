"""Has a leader hook that only starts its work, with `on_stuck="abort"` and an `on_revoked` hook that ends the work."""

import threading

import coord

here = coord.from_env(data_dir="shared")
election = here.election("mail", on_stuck="abort", stop_timeout=30, lock_delay=60)
started = threading.Event()


@election.on_elected
def start_sending(leadership):
    started.set()


@election.on_revoked
def stop_sending(leadership, reason):
    print("stopped sending")


election.volunteer()
with here:
    started.wait()
    here.wait(0.5)
    print("exiting")
