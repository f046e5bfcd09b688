"""Compares an optional decorator with None, and asks a lock whether it is held."""

import coord

here = coord.from_env(data_dir="shared")


def report():
    if here.lock("report").locked():
        print("the report has its lock")


def run(function, guard=None):
    if guard is not None:
        function = guard(function)
    function()


run(report, here.locked("report"))
print("exiting")
