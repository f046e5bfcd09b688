"""Expects a lock's name to be formatted, and uses a name that coord reserves."""

import coord

here = coord.from_env(data_dir="shared")


@here.locked("customer/{customer}")
def charge(customer):
    print("charged", customer)


charge("ada")
with here.lock("once:report"):
    print("reported")
print("exiting")
