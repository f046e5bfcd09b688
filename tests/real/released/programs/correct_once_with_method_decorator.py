"""Calls a method that has `once` through `method_decorator`, and `run` of a method that has it above that decorator."""

from django.utils.decorators import method_decorator

import coord

here = coord.from_env(data_dir="shared")


class Reports:
    @method_decorator(here.once("daily", key="monday"))
    def daily(self):
        return "sent"

    @here.once("weekly", key="first")
    @method_decorator(here.locked("printer"))
    def weekly(self):
        return "printed"


with here:
    reports = Reports()
    print(reports.daily(), reports.daily(), reports.daily.resume())
    print(reports.weekly.run().outcome, reports.weekly.run().outcome)
    print("exiting")
