"""The private names of third-party libraries that coord uses still behave as coord expects.

Database libraries are tested in transactions/test_driver_internals.py. multiprocessing is tested here because its
test starts processes.
"""

import os
import subprocess
import sys
from pathlib import Path
from unittest.mock import MagicMock, Mock
from urllib.parse import urlparse

import billiard.pool
from prometheus_client import CollectorRegistry, Counter

from coord._process import frameworks
from coord.metrics import collector
from coord.transports import link
from support.checkout import search_path
from support.internals import relies_on
from support.waiting import MAX_WAIT

PROGRAMS = Path(__file__).with_name("programs")


def test_billiard():
    with relies_on("billiard.Process._target", frameworks._target_module):
        assert frameworks._target_module(billiard.Process(target=billiard.pool.Worker)) in frameworks._POOLS


DJANGO_TEST_ENVIRONMENT = """
import weakref
from django.conf import settings
from django.test import runner, utils
from coord._process.frameworks import django_test_state

settings.configure()
assert django_test_state() is None
utils.setup_test_environment()
django_test_state().token = set()
token = weakref.ref(django_test_state().token)
utils.teardown_test_environment()
assert django_test_state() is None and token() is None
"""


def test_django_test_environment():
    environment = {**os.environ, "PYTHONPATH": search_path()}
    command = [sys.executable, "-c", DJANGO_TEST_ENVIRONMENT]
    with relies_on("django.test.utils._TestState", frameworks.django_test_state):
        assert subprocess.run(command, env=environment, timeout=MAX_WAIT, check=False).returncode == 0


def test_prometheus_client(monkeypatch):
    monkeypatch.setattr(collector, "_BUSY_SECONDS", 0)
    registry = CollectorRegistry()
    counter = Counter("requests", "Requests.", registry=registry)
    with relies_on("CollectorRegistry._collector_to_names", collector._collectors_of):
        assert collector._collectors_of(registry) == [counter]
    with relies_on("CollectorRegistry._lock", collector._is_free):
        with registry._lock:
            assert not collector._is_free(registry)
        registry._lock = MagicMock()
        registry.unregister(counter)
        registry._lock.__enter__.assert_called()
    del registry._lock, registry._collector_to_names
    assert collector._is_free(registry) and collector._collectors_of(registry) == []


def test_pyzmq(monkeypatch):
    with relies_on("package zmq.backend.cython", link._extension_path):
        assert link._extension_path().endswith(".so")
    monkeypatch.delattr(sys.modules[link.zmq.backend.Socket.__module__], "__file__")
    assert link._extension_path() is None


def test_django_and_asgiref_without_their_private_names(tmp_path):
    command = [sys.executable, PROGRAMS / "django_without_private_names.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stderr.count("this version of asgiref") == done.stderr.count("connects without a pool") == 1


def test_tooz():
    # In a subprocess, because tooz imports eventlet, which then warns at every fork.
    command = [sys.executable, "-c", "from real.contrib.test_library_internals import check_tooz; check_tooz()"]
    environment = {**os.environ, "PYTHONPATH": search_path()}
    done = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)
    assert done.returncode == 0, done.stderr


def check_tooz():
    from coord.contrib.tooz import CoordDriver

    driver = CoordDriver(b"member", urlparse("coord://"), {})
    driver._start, driver._stop, driver.leave_group = Mock(), Mock(), Mock()
    driver.start()
    try:
        with relies_on("_executor of tooz", CoordDriver._begin):
            assert driver._begin(lambda: 1).get(MAX_WAIT) == 1
        with relies_on("_hooks_elected_leader of tooz", CoordDriver._election_hooks):
            driver.watch_elected_as_leader(b"group", callback := Mock())
            driver._election_hooks()[b"group"].run("elected")
            callback.assert_called_once_with("elected")
        with relies_on("_joined_groups of tooz", CoordDriver._groups_to_leave):
            driver._groups_to_leave().add(b"group")
    finally:
        driver.stop()
    with relies_on("_joined_groups of tooz", CoordDriver._groups_to_leave):
        driver.leave_group.assert_called_once_with(b"group")
    with relies_on("_start or _stop hook of tooz", CoordDriver):
        assert driver._start.call_count == driver._stop.call_count == 1


SPAWN = """
from multiprocessing import current_process, get_context
from coord._process.frameworks import _is_importing_main, _target_module

on_import = _is_importing_main(current_process())

def report():
    return _target_module(current_process()), on_import, _is_importing_main(current_process())

if __name__ == "__main__":
    with get_context("spawn").Pool(1) as pool:
        print(*pool.apply(report), sep=",", end="")
"""


def test_multiprocessing(tmp_path):
    (script := tmp_path / "main.py").write_text(SPAWN)
    module, *importing = subprocess.check_output([sys.executable, script], text=True).split(",")
    with relies_on("multiprocessing.Process._target", frameworks._target_module):
        assert module in frameworks._POOLS
    with relies_on("multiprocessing.Process._inheriting", frameworks._is_importing_main):
        assert importing == ["True", "False"]
