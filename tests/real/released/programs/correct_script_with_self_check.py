"""Checks itself with doctest and unittest before, between and during its real work."""

import doctest
import io
import os
import unittest

import coord

os.environ.pop("PYTEST_CURRENT_TEST", None)
here = coord.from_env(data_dir="shared")


def total(prices):
    """
    >>> total([1, 2])
    3
    """
    return sum(prices)


def check():
    suite = unittest.TestSuite([unittest.FunctionTestCase(lambda: total([]))])
    print("passed:", doctest.testmod() == (0, 1), unittest.TextTestRunner(io.StringIO()).run(suite).wasSuccessful())


check()
here.config["first"] = True
check()
with here.lock("billing") as hold:
    check()
    here.config["held"] = hold.held()
here.config.put("present", True, ephemeral=True)
check()
with coord.open(data_dir="shared", registry=None) as other:
    print("in the real group:", sorted(other.config.items()))
print("exiting")
