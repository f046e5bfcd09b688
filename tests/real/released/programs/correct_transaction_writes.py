"""Writes through a transaction, and writes directly after a transaction that stayed empty."""

import coord

with coord.from_env(data_dir="shared") as here:
    with here.config.transaction() as change:
        change.put("price", 5)
        change.put("currency", "EUR")
    with here.config.transaction() as change:
        if here.config["price"] > 10:
            change.put("discount", 1)
    here.config["checked"] = True
    print(here.config["price"], here.config["currency"], here.config["checked"])
    print("exiting")
