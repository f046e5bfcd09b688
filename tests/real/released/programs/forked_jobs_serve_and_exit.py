"""Forks a child for each job. Each child runs a leader hook, and ends with `os._exit`, as job runners do."""

import os
import threading

import coord


def run_job(number):
    here = coord.from_env(data_dir="shared")
    is_elected = threading.Event()
    election = here.election(f"job {number}")
    election.on_elected(lambda leadership: (is_elected.set(), leadership.stopping.wait()))
    election.volunteer()
    here.start()
    is_elected.wait()
    print("job", number, flush=True)


for number in range(4):
    if not os.fork():
        run_job(number)
        os._exit(0)
    os.wait()
print("exiting")
