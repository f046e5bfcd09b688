"""Runs a self-test with unittest and has an argument named "test", but is a production process."""

import io
import os
import sys
import unittest

import coord

os.environ.pop("PYTEST_CURRENT_TEST", None)
sys.argv[1:] = ["test"]
here = coord.from_env(data_dir="shared")
check = unittest.FunctionTestCase(lambda: here.config.put("checked", True))
print("passed:", unittest.TextTestRunner(io.StringIO()).run(check).wasSuccessful())
with coord.open(data_dir="shared", registry=None) as other:
    print("in the real group:", other.config.get("checked"))
print("exiting")
