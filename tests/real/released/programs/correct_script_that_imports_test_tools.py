"""Imports unittest and doctest, before and after coord, and defines a test that it never runs."""

import os
import unittest.mock

import coord

os.environ.pop("PYTEST_CURRENT_TEST", None)
here = coord.from_env(data_dir="shared")

import doctest  # noqa: E402


class Test(unittest.TestCase):
    def test(self):
        pass


suite = unittest.defaultTestLoader.loadTestsFromTestCase(Test)
here.config["found"] = [suite.countTestCases(), len(doctest.DocTestParser().get_examples(">>> 1\n1"))]
with coord.open(data_dir="shared", registry=None) as other:
    print("in the real group:", other.config.get("found"))
print("exiting")
