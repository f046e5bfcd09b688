"""The files of a small application with one test, and the arguments that run pytest on it."""

SHOP = "import coord\nhere = coord.from_env(data_dir='real', options=coord.Options(wal_segment_bytes=65536))\n"
SETTINGS = "SECRET_KEY = 'x'\nINSTALLED_APPS = ['app']\nROOT_URLCONF = 'urls'"
PYTEST = ("-m", "pytest", "--assert=plain", "-p", "no:cacheprovider")
PLUGIN = ("-p", "coord.testing.plugin")
TEST = """
import unittest

class Test(unittest.TestCase):
    def test(self):
        from shop import here
        assert "before" not in here.config
        here.config["test"] = True

class Other(Test):  # --parallel needs two classes
    pass
"""
