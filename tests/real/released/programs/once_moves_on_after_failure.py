"""Starts the next period of a job after a failed run and after a successful one. Neither run was cut off."""

import coord

days = iter(["monday", "tuesday", "wednesday"])

with coord.from_env(data_dir="shared") as here:

    @here.once("report", key=lambda: next(days), attempts=1)
    def report(key):
        if key == "monday":
            raise ConnectionError("the database is restarting")
        return key

    for _ in range(3):
        try:
            print(report())
        except ConnectionError as error:
            print(error)
    print("exiting")
