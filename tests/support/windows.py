"""The marker `posix`, which skips a test on Windows."""

import sys

import pytest

IS_WINDOWS = sys.platform == "win32"


def pytest_collection_modifyitems(items):
    for item in items if IS_WINDOWS else ():
        if item.get_closest_marker("posix"):
            item.add_marker(pytest.mark.skip("platform: needs POSIX"))
