"""A test run gets a temporary group, unless it selects the real one. A production process never gets that group."""

import os
import select
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from support.server import environment
from support.slow import slow
from support.waiting import LONG_WAIT

SHOP = """
import threading
import coord

here = coord.from_env(data_dir="real", options=coord.Options(wal_segment_bytes=65536))
here.config["imported"] = True
leads = threading.Event()
here.on_leader(lambda leadership: (yield leads.set()))
"""
PYTEST = ("-m", "pytest", "--assert=plain", "-s", "-p", "no:cacheprovider")
LOGGED = "This test run uses a temporary group"


@pytest.fixture
def directory(directory):
    return Path(directory)


@pytest.fixture
def run(directory):
    """Return a function that runs Python in a project, and returns its output."""
    (directory / "tmp").mkdir()

    def run(*arguments, test="", shop=SHOP, files=None, **variables):
        for name, source in {"shop.py": shop, "test_shop.py": test, **(files or {})}.items():
            (directory / name).write_text(source)
        inherited = {name: value for name, value in environment().items() if not name.startswith("PYTEST_")}
        variables |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TMPDIR": str(directory / "tmp")}
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=directory,
            env=inherited | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=LONG_WAIT,
            check=False,
        )
        assert done.returncode == 0 and "Traceback" not in done.stdout, done.stdout
        assert not [name for name in os.listdir(directory / "tmp") if name.startswith("coord-tests-")]
        return done.stdout

    return run


def test_under_pytest_all_uses_and_children_share_a_temporary_group(run, directory):
    test = """
import asyncio, multiprocessing
import pytest, coord.aio, coord.testing
from shop import here

def write(key):
    here.config[key] = here.config["imported"]

@pytest.mark.parametrize("method", sorted({"fork", "spawn"} & {*multiprocessing.get_all_start_methods()}))
def test_child(method):
    child = multiprocessing.get_context(method).Process(target=write, args=(method,))
    child.start()
    child.join()
    assert here.config[method]

def test_async_handle():
    async def read():
        other = coord.aio.from_env(data_dir="real", options=here.options, registry=None)
        assert await other.config.get("imported")
        await other.stop()
    asyncio.run(read())

def test_in_memory(caplog):
    with coord.testing.in_memory(here, serve=False):
        assert "imported" not in here.config
    assert here.config["imported"] and "real group" not in caplog.text
"""
    assert "RuntimeWarning" not in run(*PYTEST, test=test)
    assert not (directory / "real").exists()


def test_a_worker_of_xdist_gets_a_temporary_group(run, directory):
    pytest.importorskip("xdist")
    run(*PYTEST, "-p", "xdist.plugin", "-n", "1", test="def test(): pass", files={"conftest.py": "import shop"})
    assert not (directory / "real").exists()


UNITTEST = """
import unittest
from shop import *

class Test(unittest.TestCase):
    def test(self):
        {}
"""


@pytest.mark.parametrize("store", ["postgresql://127.0.0.1:{}/db", *slow("etcd://127.0.0.1:{}")])
def test_a_store_is_replaced_too_and_that_is_logged_once(run, store):
    if store.startswith("postgresql"):
        pytest.importorskip("psycopg")
    test = UNITTEST.format("with here.lock('a'): assert here.config['imported'] and not here.health().why_not_alive()")
    with socket.create_server(("127.0.0.1", 0)) as server:
        printed = run("-m", "unittest", test=test, COORD_ENDPOINTS=store.format(server.getsockname()[1]))
        assert printed.count(LOGGED) == 1 and not select.select([server], [], [], 0)[0]


def test_the_variable_selects_the_real_group(run, directory):
    printed = run("-m", "unittest", test=UNITTEST.format("pass"), COORD_REAL_GROUP="1")
    assert (directory / "real").exists() and LOGGED not in printed and "RuntimeWarning" not in printed


def test_start_selects_the_real_group_even_after_a_use(run, directory):
    test = UNITTEST.format("here.start(); assert 'imported' not in here.config and leads.wait(60)")
    assert "start() has selected the real group" in run("-m", "unittest", test=test)
    assert (directory / "real").exists()


def test_a_directory_from_tempfile_has_its_own_group_unless_it_contains_the_project(run):
    test = """
import os, tempfile, unittest
import coord

def creates(data_dir):
    here = coord.from_env(data_dir=data_dir)
    here.config["used"] = True
    here.stop()
    return os.path.exists(data_dir)

class Test(unittest.TestCase):
    def test(self):
        assert not creates(os.path.join(tempfile.gettempdir(), "shop"))
        assert creates(os.path.join(tempfile.mkdtemp(), "a"))
        os.chdir(tempfile.mkdtemp())
        assert not creates("b")
"""
    run("-m", "unittest", test=test)


def test_a_test_of_pytest_may_change_into_its_directory_from_tempfile(run):
    test = """
import contextlib, os, tempfile
import coord

def test():
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        here = coord.from_env(data_dir="shared")
        here.config["used"] = True
        here.stop()
        assert os.path.exists("shared")
"""
    run(*PYTEST, test=test)


def test_a_spawned_child_follows_its_parent_into_the_real_group(run):
    test = """
import multiprocessing
from shop import here

def write():
    here.config["child"] = True

def test():
    child = multiprocessing.get_context("spawn").Process(target=write)
    with here:
        child.start()
        child.join()
        assert here.config["child"]
"""
    run(*PYTEST, test=test, shop=SHOP.partition("here.config")[0])


def test_a_lifespan_that_is_set_to_serve_runs_its_work_in_the_temporary_group(run, directory):
    test = """
import asyncio
from coord.contrib.asgi import Middleware
from real.contrib.serving.lifespans import TEST_CLIENT, run_lifespan
from shop import here, leads

def test():
    run_lifespan(Middleware(lambda *arguments: asyncio.sleep(0), here), TEST_CLIENT, lambda: leads.wait(60))
    assert leads.is_set()
"""
    shop = SHOP.replace('here.config["imported"] = True', "")
    assert "RuntimeWarning" not in run(*PYTEST, test=test, shop=shop, COORD_SERVE="1")
    assert not (directory / "real").exists()


SETTINGS = "SECRET_KEY = 'x'\nINSTALLED_APPS = ['coord.contrib.django', 'shop']\nCOORD = {'data_dir': 'real'}"
DJANGO_SHOP = "from coord.contrib.django import here\nhere.config['imported'] = True"


def test_under_django_the_setup_and_the_command_use_the_temporary_group(run, directory):
    pytest.importorskip("django")
    test = """
from django.core.management import call_command
from django.test import SimpleTestCase
from shop import here

class Test(SimpleTestCase):
    def test(self):
        call_command("coord", "put", "flag", "set")
        assert here.config["imported"] and here.config["flag"] == "set"
"""
    files = {"settings.py": SETTINGS}
    printed = run("-m", "django", "test", "--settings", "settings", test=test, shop=DJANGO_SHOP, files=files)
    assert "Ran 1 test" in printed and printed.count(LOGGED) == 1 and not (directory / "real").exists()
