"""Makes two mistakes: a pattern as a prefix, and a direct write inside a transaction."""

import coord

with coord.from_env(data_dir="shared") as here:
    print(list(here.config.keys("db/*")))
    print("exiting")
    with here.config.transaction():
        here.config["price"] = 5
