"""A process volunteers with a hook, so its schedule above `leader_only` runs too."""

import threading

import coord

here = coord.from_env(data_dir="shared")
mailer = here.election("mailer")
elected = threading.Event()
ran = threading.Event()
mailer.on_elected(lambda leadership: (elected.set(), leadership.stopping.wait()))


@here.schedule("digest", "0 0 1 1 *", immediately=True)
@here.leader_only("mailer")
def digest():
    ran.set()


mailer.volunteer()
with here:
    print(elected.wait(60), ran.wait(60))
    print("exiting")
