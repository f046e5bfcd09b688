"""Code that must not rely on the GIL, or on the empty context of a new thread. Some tests can fail only without it."""

import contextvars
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord._concurrency.threads import start_thread
from coord._platform import forks, gil, instances
from coord._platform.clock import clock
from coord._platform.own_threads import new_thread
from coord._platform.scopes import Scope
from support.waiting import MAX_WAIT

pytestmark = pytest.mark.quick

FIRST_USE_IN_A_REQUEST = """
import contextvars, sys, weakref, gc, coord

class Request: ...

def handle():
    contextvars.ContextVar("request").set(request := Request())
    here.config["key"] = 1
    return weakref.ref(request)

here = coord.from_env(data_dir=sys.argv[1])
request = contextvars.Context().run(handle)
gc.collect()
assert request() is None, "a thread of coord's keeps the request"
here.stop()
"""


def test_the_threads_of_a_coordinator_do_not_keep_the_request_that_started_them(tmp_path):
    command = [sys.executable, "-X", "thread_inherit_context=1", "-c", FIRST_USE_IN_A_REQUEST, tmp_path / "data"]
    subprocess.run(command, check=True, timeout=MAX_WAIT)


def test_a_thread_start_during_finalization_is_neither_retried_nor_blamed_on_a_limit(monkeypatch):
    def refuse():
        raise PythonFinalizationError("can't create new thread at interpreter shutdown")

    thread = new_thread(print, name="late")
    monkeypatch.setattr(thread, "start", refuse)
    with pytest.raises(PythonFinalizationError):
        start_thread(thread, clock())


class Server:
    """Stands for the object of a framework, whose method is on a stack."""

    def run(self, function):
        return function(sys._getframe())


def test_a_weak_set_can_be_listed_while_another_thread_changes_it():
    servers, extra, is_done = [Server() for _ in range(50)], Server(), threading.Event()
    living = forks.WeakOrderedSet()
    for server in servers:
        living.add(server)

    def change():
        while not is_done.is_set():
            living.add(extra)
            living.discard(extra)

    with ThreadPoolExecutor(1) as pool:
        changing = pool.submit(change)
        try:
            assert all(living.all()[:50] == servers for _ in range(20_000))
        finally:
            is_done.set()
    changing.result()


def on_another_thread(function, *arguments):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *arguments).result()


def test_without_the_gil_only_the_main_thread_searches_its_stack(monkeypatch):
    monkeypatch.setattr(gil, "IS_OPTIONAL", True)
    monkeypatch.setattr(instances, "gc", None)  # as after `gc.freeze`
    monkeypatch.setattr(instances, "_found", {})

    def find():
        return set(instances.instances(__name__, "Server"))

    server = Server()
    found = server.run(lambda frame: [on_another_thread(find), find(), on_another_thread(find)])
    assert found == [set(), {server}, {server}]


def test_without_the_gil_a_block_does_not_read_a_frame_that_runs_on_another_thread(monkeypatch):
    monkeypatch.setattr(gil, "IS_OPTIONAL", True)

    def leave(self, scope):
        return scope.is_managed_by(sys._getframe())

    def enter(frame):
        scope = Scope(frame)
        return scope, on_another_thread(leave, server, scope)

    server = Server()
    scope, is_managed_meanwhile = contextvars.Context().run(server.run, enter)
    assert not is_managed_meanwhile
    assert on_another_thread(leave, server, scope)
