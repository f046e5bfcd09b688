"""Declares schedules in a loop and in a factory: under their own names, with `replace=True`, or with one function."""

import coord

here = coord.from_env(data_dir="shared")
jobs = [here.schedule(f"invoices/{tenant}", "@yearly")(lambda tenant=tenant: tenant) for tenant in ("acme", "globex")]


def remind(item):
    pass


def create_app(name):
    here.schedule_set("reminders")(remind)
    return here.schedule("report", "@yearly", replace=True)(lambda: name)


create_app("first")
print([job() for job in [*jobs, create_app("second")]])
print("exiting")
