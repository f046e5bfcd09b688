"""Initializes keys with `setdefault`, and changes the lists that repeated reads return."""

import coord

with coord.from_env(data_dir="shared") as here:
    print(here.config.setdefault("ids", [1]), here.config.setdefault("ids", [2]))
    print(here.config.setdefault("unset"), here.config.setdefault("unset", 1))
    for _ in range(5):
        here.config.setdefault("ids", []).append(3)
        here.config["ids"].append(4)
        here.config.get("ids", max_age=60).append(5)
    print(here.config["ids"], here.config.entry("ids").version)
    try:
        here.config.setdefault("ids", {1})
    except coord.UnstorableValue:
        print("a set cannot be stored")
    print("exiting")
