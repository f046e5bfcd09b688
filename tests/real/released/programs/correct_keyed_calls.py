"""Calls a job with explicit keys, and polls a failed key with `run()` and with `on_busy="skip"`."""

import coord

with coord.from_env(data_dir="shared") as here:
    charge = here.once("charge", lock_per_key=True)(lambda cents: 100 // cents)
    poll = here.once("charge", key="unused", on_busy="skip")(lambda: "ran")
    print(charge(5, key="order-1"), charge(5, key="order-1"))
    try:
        charge(0, key="order-2")
    except ZeroDivisionError:
        print(charge.run(5, key="order-2").outcome, poll(key="order-2"))
    print("exiting")
