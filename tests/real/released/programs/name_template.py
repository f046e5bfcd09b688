"""Expects a lock's name to be formatted."""

import coord

here = coord.from_env(data_dir="shared")

try:

    @here.locked("customer/{customer}")
    def charge(customer):
        print("charged", customer)

    charge("ada")
finally:
    print("exiting")
