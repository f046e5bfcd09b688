"""A script's runs of unittest and doctest use the temporary group. The script's own work uses the real one."""

import os

import pytest

from real.testing.project import PLUGIN, PYTEST, SHOP

EXAMPLES = '''
def first():
    """
    >>> from shop import here
    >>> assert "before" not in here.config
    >>> here.config["test"] = True
    """
'''
SECOND = '''
def second():
    """
    >>> from shop import here
    >>> assert here.config["test"]
    """
'''
SUITE = "unittest.defaultTestLoader.discover('.')"
RUNNERS = {
    "main": "import unittest; assert unittest.main('test_shop', exit=False).result.wasSuccessful()",
    "main that exits": "import unittest\ntry: unittest.main('test_shop')\nexcept SystemExit as e: assert not e.code",
    "own runner": f"import unittest; assert unittest.TextTestRunner().run({SUITE}).wasSuccessful()",
    "testmod": "import doctest, examples; assert doctest.testmod(examples) == (0, 5)",
    "testfile": "import doctest; assert doctest.testfile('readme.py') == (0, 3)",
}
FILES = {"examples": EXAMPLES + SECOND, "readme": EXAMPLES.replace('"""', "")}
BEFORE = "from shop import here; here.config['before'] = True"
AFTER = "from shop import here; here.config['after'] = True"


@pytest.mark.parametrize("before", ["", BEFORE], ids=["a test imports coord", "used before"])
@pytest.mark.parametrize("runner", RUNNERS)
def test_only_the_tests_use_the_temporary_group(run, real_keys, runner, before):
    free = "import os, sys; assert not sys.monitoring.get_tool(4) and '_COORD_TEST_RUN' not in os.environ"
    run("ci.py", ci=f"{before}\n{RUNNERS[runner]}\n{AFTER}\n{free}", **FILES)
    assert real_keys() == ({"before", "after"} if before else {"after"})


def test_the_doctest_command_also_covers_the_import(run, tmp_path):
    run("-m", "doctest", "examples.py", examples=f"import shop; shop.here.config['imported'] = True\n{EXAMPLES}")
    assert not (tmp_path / "real").exists()


def test_a_started_handle_and_a_run_on_another_thread_stay_real(run, real_keys):
    script = """
import threading, unittest
from shop import here

def check(key):
    suite = unittest.TestSuite([unittest.FunctionTestCase(lambda: here.config.put(key, True))])
    assert unittest.TextTestRunner().run(suite).wasSuccessful()

thread = threading.Thread(target=check, args=("thread",))
thread.start()
thread.join()
with here:
    check("started")
"""
    assert "temporary group" not in run("-c", script)
    assert real_keys() == {"thread", "started"}


def test_only_the_children_of_the_tests_join_the_temporary_group(run, real_keys):
    script = """
import multiprocessing
from shop import here

def write(key, go):
    go.wait()
    here.config[key] = True

def test():
    go.set()
    child = context.Process(target=write, args=("test", go))
    child.start()
    child.join()
    worker.join()
    assert set(here.config) == {"test"}

if __name__ == "__main__":
    import unittest
    context = multiprocessing.get_context("spawn")
    worker = context.Process(target=write, args=("work", go := context.Event()))
    worker.start()
    assert unittest.TextTestRunner().run(unittest.TestSuite([unittest.FunctionTestCase(test)])).wasSuccessful()
"""
    run("ci.py", ci=script)
    assert real_keys() == {"work"}


WORKER = """
import threading, unittest
import coord.contrib.wsgi
from coord._process import delayed
from support.waiting import LONG_WAIT

here = coord.from_env(data_dir="real", serve={serve})
leads, ended = threading.Event(), []

def lead(leadership):
    here.config["led"] = True
    leads.set()
    yield
    ended.append(True)

def check(test):
    assert unittest.TextTestRunner().run(unittest.TestSuite([unittest.FunctionTestCase(test)])).wasSuccessful()
"""


def test_a_worker_that_serves_keeps_serving_during_its_self_check(run):
    rest = "here.on_leader(lead); assert leads.wait(LONG_WAIT); check(int); assert not ended"
    run("-c", WORKER.format(serve=True) + rest)


def test_a_worker_that_has_served_in_the_temporary_group_continues_in_the_real_one(run, real_keys):
    rest = """
check(lambda: (here.on_leader(lead), here.config.put("test", True), leads.wait(LONG_WAIT), leads.clear()))
assert leads.wait(LONG_WAIT)
"""
    run("-c", WORKER.format(serve=True) + rest)
    assert real_keys() == {"led"}


def test_a_plugin_starts_the_work_after_a_self_check(run, real_keys):
    rest = """
from coord.contrib import _wsgi_start

here.on_leader(lead)

# The plugin's delay ends during the self-check.
checks, decided, call_later = threading.Event(), threading.Event(), delayed.call_later

def call_during_check(seconds, function, **keywords):
    delayed.call_later = call_later
    call_later(seconds, lambda: (checks.wait(), function(), decided.set()), **keywords)

delayed.call_later = call_during_check
_wsgi_start.serve_after(coord._features.calls.caller.caller_of(here), [], 0.0)
check(lambda: (checks.set(), decided.wait(LONG_WAIT)))
assert leads.wait(LONG_WAIT)
"""
    assert "temporary group" not in run("-c", WORKER.format(serve=None) + rest)
    assert real_keys() == {"led"}


def test_coord_imports_neither_runner(run):
    run("-c", f"{SHOP}import sys; here.config['work'] = True; assert not {{'unittest', 'doctest'}} & {{*sys.modules}}")


DIRECTORIES = """
import multiprocessing, os, tempfile, unittest
import coord

def creates(directory):
    here = coord.from_env(data_dir=(data_dir := os.path.join(directory, "data")))
    here.config["used"] = True
    here.stop()
    return os.path.exists(data_dir)

def in_child(directory):
    assert creates(directory) and creates(tempfile.mkdtemp(prefix="child-"))

class Test(unittest.TestCase):
    def test(self):
        assert creates(tempfile.mkdtemp(prefix="shop-"))
        child = multiprocessing.get_context("spawn").Process(target=in_child, args=(tempfile.mkdtemp(prefix="shop-"),))
        child.start()
        child.join()
        assert child.exitcode == 0

        assert not creates(os.path.join(tempfile.gettempdir(), "older-12345678"))
        os.mkdir(fixed := os.path.join(tempfile.gettempdir(), "fixed"))  # as an application does at its import
        assert not creates(fixed)

if __name__ == "__main__":
    unittest.main()
"""


@pytest.mark.parametrize("runner", [(*PYTEST, *PLUGIN), ("-m", "unittest"), ("test_shop.py",)], ids=" ".join)
def test_a_directory_that_the_run_makes_with_tempfile_is_its_own_with_any_prefix(run, directory, runner):
    os.mkdir(os.path.join(directory, "older-12345678"), 0o700)
    run(*runner, test_shop=DIRECTORIES)
