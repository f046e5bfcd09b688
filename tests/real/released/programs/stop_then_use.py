"""Catches `ClosedError` from calls after a stop, and stops twice."""

import coord

here = coord.open(data_dir="shared")
print("exiting")
here.stop()
try:
    here.config["state"] = "stopped"
except coord.ClosedError:
    print("cannot write")
try:
    with here.lock("report"):
        print("locked")
except RuntimeError as error:
    print("cannot lock:", type(error).__name__)
here.stop()
