"""`stop()` aborts a start in progress or waits for it, and a start in the background logs its failures."""

import logging
import os
import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
from coord._backends.shared import SharedBackend
from coord._consensus.storage.directory import is_locked
from coord._lifecycle import start_threads
from coord._logs import logs
from support.slow import slow
from support.waiting import MAX_WAIT, until


@pytest.mark.parametrize("create", [coord.from_env, coord.Node])
def test_stop_waits_for_a_start_that_is_writing(directory, monkeypatch, caplog, create):
    writing = threading.Event()
    disk_responds = threading.Event()
    monkeypatch.setattr(os, "fsync", lambda descriptor: (writing.set(), disk_responds.wait(MAX_WAIT)))
    here = create(data_dir=directory, registry=None)
    with ThreadPoolExecutor(2) as threads:
        starting = threads.submit(here.start, MAX_WAIT)
        try:
            assert writing.wait(MAX_WAIT)
            stopping = threads.submit(here.stop, MAX_WAIT)
            here.stop(0)
            logs.flush(MAX_WAIT)
            assert "stop() timed out" in caplog.text
            assert not stopping.done()
        finally:
            disk_responds.set()
        stopping.result(MAX_WAIT)
        files = set(directory.rglob("*"))
        assert not is_locked(str(directory))
        assert isinstance(starting.exception(MAX_WAIT), coord.ClosedError)
    assert set(directory.rglob("*")) == files


@pytest.mark.parametrize("scheme", ["tcp", *slow("etcd", "postgresql")])
def test_stop_aborts_a_start_that_waits_for_an_unresponsive_group(scheme):
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(1) as threads:
        server.settimeout(MAX_WAIT)
        here = coord.from_env(endpoints=f"{scheme}://127.0.0.1:{server.getsockname()[1]}", registry=None)
        starting = threads.submit(here.start, MAX_WAIT)
        with server.accept()[0]:
            here.stop()
            assert isinstance(starting.exception(MAX_WAIT / 2), coord.ClosedError)


def test_a_stop_aborts_the_wait_for_the_group(directory, monkeypatch):
    here = coord.from_env(endpoints=f"ipc://{directory}/absent", registry=None)
    wait = here._backend._await_attached
    monkeypatch.setattr(here._backend, "_await_attached", lambda *arguments: here.stop() or wait(*arguments))
    with pytest.raises(coord.ClosedError) as raised:
        here.start(MAX_WAIT)
    assert not isinstance(raised.value, coord.Unavailable)


def test_a_signal_handler_aborts_its_own_threads_wait_for_a_locked_directory(directory, monkeypatch, caplog):
    here = coord.from_env(data_dir=directory, registry=None)
    monkeypatch.setattr("coord._backends.host.is_listening", lambda target: signal.raise_signal(signal.SIGUSR1))
    previous = signal.signal(signal.SIGUSR1, lambda number, frame: here.stop())
    try:
        with coord.Node(data_dir=directory, registry=None), pytest.raises(coord.ClosedError):
            here.start(MAX_WAIT)
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert "stop() timed out" not in caplog.text


def test_a_background_start_logs_each_mistake_once_as_an_error(opened, monkeypatch, caplog):
    unwritable = coord.ConfigurationError("unwritable")
    errors = [
        coord.Unavailable("outage"),
        unwritable,
        unwritable,
        coord.IdentityError("foreign"),
        ImportError("driver"),
    ]
    begin_lifetime = SharedBackend.begin_lifetime

    def fail_first(backend, timeout):
        if errors:
            raise errors.pop(0)
        begin_lifetime(backend, timeout)

    monkeypatch.setattr(SharedBackend, "begin_lifetime", fail_first)
    monkeypatch.setattr(start_threads, "_RETRY_MIN", 0.001)
    caller = opened(lazy=True)._caller
    caller.lifecycle.connect_soon()
    until(lambda: not caller.lifecycle.start_pending, "the start after the repair")
    logs.flush(MAX_WAIT)
    assert [(level, text.split()[-1]) for _, level, text in caplog.record_tuples if "cannot start" in text] == [
        (logging.WARNING, "outage"),
        (logging.ERROR, "unwritable"),
        (logging.ERROR, "foreign"),
        (logging.ERROR, "driver"),
    ]
