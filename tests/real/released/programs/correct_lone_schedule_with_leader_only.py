"""A lone process without a hook runs a schedule above `leader_only`. After a resignation, a manual run raises."""

import threading

import coord

here = coord.from_env(data_dir="shared")
ran = threading.Event()


@here.schedule("cleanup", "0 0 1 1 *", immediately=True)
@here.leader_only("leader")
def cleanup():
    ran.set()


@here.schedule("report", "0 0 1 1 *")
@here.leader_only("reports", otherwise="raise")
def report():
    print("reported")


with here:
    print(ran.wait(60), here.election("leader").leader().name == here.name)
    reports = here.election("reports")
    reports.volunteer()
    reports.resign()
    try:
        report()
    except coord.NotHeld:
        print("not the leader")
    print("exiting")
