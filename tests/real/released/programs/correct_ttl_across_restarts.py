"""Restarts the only member while a key's TTL is running, and takes a lock before and after the restart."""

import coord

for run in (1, 2):
    with coord.from_env(data_dir="shared") as here, here.lock("alerts", timeout=5):
        print("alert is paused:", "alerts/sent" in here.config)
        if run == 1:
            here.config.put("alerts/sent", True, ttl=600)
print("exiting")
