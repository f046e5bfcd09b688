"""Has a leader function without a parameter that starts a thread and returns, and an `on_revoked` hook to stop it."""

import threading

import coord

here = coord.from_env(data_dir="shared")
election = here.election("mail")
started = threading.Event()
ended = threading.Event()
sender = threading.Thread(target=ended.wait)


@election.on_elected
def start_sending():
    sender.start()
    started.set()


@election.on_revoked
def stop_sending():
    ended.set()
    sender.join()


election.volunteer()
with here:
    started.wait()
    print("another election:", here.election("other").resign(), election.is_leader)
    print("resigned:", election.resign(), sender.is_alive())
    print("exiting")
