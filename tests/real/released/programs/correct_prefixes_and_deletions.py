"""Reads a key that contains a star, and deletes its own keys, whose prefix resembles `coord/`."""

import coord

with coord.from_env(data_dir="shared") as here:
    here.config["routes/*"] = "fallback"
    here.config["coordinates/home"] = [52, 13]
    here.config["coordinates/work"] = [48, 11]
    print(here.config["routes/*"], list(here.config.keys("routes/")))
    del here.config["coordinates/home"]
    print(here.config.pop("coordinates/work"))
    print("exiting")
