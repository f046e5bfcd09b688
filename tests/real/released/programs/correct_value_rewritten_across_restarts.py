"""Rewrites one value until the log has filled several files on a disk with free space, and restarts in between."""

import coord

for _ in range(2):
    with coord.from_env(data_dir="shared") as here:
        print(len(here.config.get("report", "", linearizable=True)))
        for number in range(30):
            with here.lock("report"):
                here.config["report"] = "x" * (50_000 + number)
print("exiting")
