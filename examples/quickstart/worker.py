"""A worker with a leader function, a locked function, a schedule, a watched flag and metrics. Run several together."""

import logging
import time
from contextlib import suppress

import coord

logging.basicConfig(format="worker %(process)d %(message)s")
log = logging.getLogger("worker")
log.setLevel(logging.INFO)

here = coord.from_env(data_dir="shared", metrics=9464, stop_on_sigterm=True)


@here.on_leader
def lead(leadership):
    log.info("is the leader")
    leadership.stopping.wait()  # a real leader works until this event is set
    log.info("stops leading")


@here.locked("invoices")
def write_invoice(hold):
    number = here.config.get("invoices/last", 0) + 1
    time.sleep(0.2)  # without the lock, another worker could now take the same number
    with here.config.transaction() as change:
        change.require(hold)  # rejects the write of a worker that has lost the lock
        change.put("invoices/last", number)
    log.info("wrote invoice %d", number)


@here.schedule("report", 10)
def report():
    log.info("reports %d invoices", here.config.get("invoices/last", 0))


def flag_changed(event):
    log.info("sees %s = %s", event.key, event.value)


with suppress(KeyboardInterrupt):
    here.config.watch("flags/", callback=flag_changed, retry=True)
    while True:
        try:
            here.start()  # does nothing once it has succeeded
            if not here.config.get("flags/paused"):
                write_invoice()
        except coord.PermanentError:  # such as a wrong password
            raise
        except coord.CoordError as error:  # an outage, or a lost lock
            log.warning("continues after an error: %s", error)
        time.sleep(1)
