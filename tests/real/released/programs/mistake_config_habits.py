"""Makes three mistakes: an update in place, a pattern as a prefix, and a direct write inside a transaction."""

import coord

with coord.from_env(data_dir="shared") as here:
    here.config["hosts"] = ["main"]
    print(here.config.update("hosts", lambda hosts: hosts.append("backup")))
    print(list(here.config.keys("db/*")))
    with here.config.transaction():
        here.config["price"] = 5
    print("exiting")
