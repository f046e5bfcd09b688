"""Updates a list with `append`, which returns None."""

import coord

with coord.from_env(data_dir="shared") as here:
    here.config["hosts"] = ["main"]
    try:
        here.config.update("hosts", lambda hosts: hosts.append("backup"))
    finally:
        print(here.config["hosts"])
        print("exiting")
