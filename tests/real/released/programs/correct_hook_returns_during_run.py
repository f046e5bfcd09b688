"""Has an `on_elected` hook without a parameter that returns, beside the main loop of `run`."""

import threading

import coord

here = coord.from_env(data_dir="shared")
election = here.election("mail")
announced = threading.Event()
election.on_elected(announced.set)
print("announced:", election.run(lambda leadership: announced.wait()))
print("exiting")
