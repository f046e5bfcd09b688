"""Uses one function for a schedule with the largest cron steps, and for a job that runs on request."""

import coord

here = coord.from_env(data_dir="shared")


def report():
    return "reported"


here.schedule("report", "*/60 */24 29 2 *")(report)
print(here.once("manual report", key="today")(report)())
print("exiting")
