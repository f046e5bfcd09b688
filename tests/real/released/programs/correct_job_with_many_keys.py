"""Fills the quota with recent keys of two jobs. None of them is forgotten, and a failed key can be retried."""

import coord

with coord.open(data_dir="shared", options=coord.Options(max_keys=32)) as here:

    @here.once("invoice", lock_per_key=True, retry=0)
    def invoice(is_declined=False):
        if is_declined:
            raise OSError("declined")

    receipt = here.once("receipt", lock_per_key=True, attempts=1)(lambda: None)
    try:
        invoice(is_declined=True, key="0")
    except OSError as error:
        print(error)
    for _ in range(2):
        print({job.run(key=str(number)).outcome for number in range(21) for job in (invoice, receipt)})
    try:
        invoice(key="one more")
    except coord.QuotaExceeded:
        print("full")
    print("exiting")
