"""A process warns if the application's own metrics page lacks some or all of coord's metrics."""

import os
import threading
from contextlib import ExitStack, closing
from unittest import mock

import pytest

import coord
from coord._backends import host
from coord._platform.warn_once import WarnOnce
from coord.metrics import collector, export, partial_page
from support.waiting import MAX_WAIT, until


@pytest.fixture(autouse=True)
def forget_warnings(monkeypatch):
    monkeypatch.setattr(export, "_warned", WarnOnce())


@pytest.mark.parametrize(
    ("case", "warns"),
    [
        pytest.param({}, True, id="started together"),
        pytest.param({"overlap": 5}, False, id="short script"),
        pytest.param({"delay": 3600, "overlap": 90}, False, id="reload"),
        pytest.param({"delay": 3600, "overlap": 120}, True, id="added later"),
        pytest.param({"group": "other"}, False, id="other group"),
        pytest.param({"cluster": 2}, False, id="other database"),
        pytest.param({"pid_offset": 0}, False, id="same process"),
        pytest.param({"stops": True}, False, id="stopped"),
    ],
)
def test_only_another_long_running_worker_of_the_same_group_causes_a_warning(tmp_path, monkeypatch, case, warns):
    clock = mock.Mock(return_value=0.0)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(partial_page, "clock", clock)
    monkeypatch.setattr(partial_page, "warn_once", mock.Mock())
    with ExitStack() as stack:
        other = stack.enter_context(closing(partial_page.PartialPageCheck(case.get("group", "coord"))))
        other.announce(case.get("cluster", 1))
        pid = os.getpid() + case.get("pid_offset", 1)
        monkeypatch.setattr(partial_page, "os", mock.Mock(wraps=os, getpid=lambda: pid))
        clock.return_value += case.get("delay", 1)
        own = stack.enter_context(closing(partial_page.PartialPageCheck("coord")))
        own.announce(1)
        clock.return_value += case.get("overlap", 10)
        if case.get("stops"):
            other.close()
        own.on_scrape()
        own.on_scrape()
    assert partial_page.warn_once.call_count == warns


@pytest.mark.parametrize("is_written", [False, True])
def test_a_worker_warns_unless_the_member_writes_to_its_directory(tmp_path, monkeypatch, caplog, is_written):
    def check(self):
        original(self)
        if not self._wake.is_set():
            checked.set()

    checked = threading.Event()
    original = host.Host._check_multiprocess_files
    monkeypatch.setattr(host.Host, "_check_multiprocess_files", check)
    if is_written:
        monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
        monkeypatch.setattr(collector, "is_multiprocess", lambda: True)
    monkeypatch.setattr(host, "_MIRROR_SECONDS", int(MAX_WAIT) if is_written else 1)
    settings = {"data_dir": tmp_path / "data", "mode": "thread", "registry": collector.Registry()}
    with coord.open(**settings):
        monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
        with coord.open(**settings):
            assert checked.wait(MAX_WAIT)
    assert ("does not write them there" in caplog.text) != is_written


def test_a_variable_that_is_set_after_the_import_causes_one_warning(tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    for _ in range(2):
        with coord.open(data_dir=tmp_path / "data", mode="thread"):
            until(lambda: "was set after" in caplog.text, "the warning")
    assert caplog.text.count("was set after") == 1
