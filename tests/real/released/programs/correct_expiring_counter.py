"""Increments an expiring key with `compare_and_set`, and a permanent key with `update`."""

import coord

with coord.from_env(data_dir="shared") as here:
    here.config.put("hits", 0, ttl=600)
    entry = here.config.entry("hits")
    here.config.compare_and_set("hits", entry.value + 1, revision=entry.revision, ttl=600)
    print("expires:", here.config.entry("hits").expires is not None)
    here.config["total"] = 0
    print("total:", here.config.update("total", lambda total: total + 1))
    print("exiting")
