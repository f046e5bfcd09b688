"""Uses a counter, a lock and a job that writes in a transaction's block, and writes directly after its first change."""

import coord

with coord.from_env(data_dir="shared") as here:

    @here.once("bill", key="may")
    def bill():
        here.config["billed"] = True

    with here.config.transaction() as change:
        number = here.counter("invoices").add()
        with here.lock("audit"):
            bill()
        change.put("invoice", number)
        here.config["progress"] = "half"
    print(here.config.items())
    print("exiting")
