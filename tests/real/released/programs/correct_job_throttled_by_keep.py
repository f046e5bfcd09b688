"""Calls a key constantly, and relies on `keep` to let it run again."""

import time

import coord

with coord.from_env(data_dir="shared") as here:
    alert = here.once("alert", lock_per_key=True, keep=1, retry=0)(lambda: None)
    for _ in range(2):
        while alert.run(key="disk full").outcome != "ran":
            time.sleep(0.05)
        print("alerted")
    print("exiting")
