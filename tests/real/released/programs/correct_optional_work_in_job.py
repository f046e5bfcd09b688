"""A job skips two optional calls in its body, because their lock and their election are taken. Its run counts."""

import coord

other = coord.open(data_dir="shared", registry=None)
with other, other.election("leader").lead(), other.lock("cache"), coord.open(data_dir="shared", registry=None) as here:
    announce = here.leader_only("leader", otherwise="skip")(lambda: "announced")
    prune = here.locked("cache", on_busy="skip")(lambda: "pruned")

    @here.once("report", key="today")
    @here.locked("report", on_busy="skip")
    def report():
        return announce(), prune()

    print(report(), report.run().outcome)
    print("exiting")
