"""A process warns if the application's own metrics page lacks some or all of coord's metrics."""

import os
import subprocess
import sys
import threading
from contextlib import ExitStack, closing
from unittest import mock

import pytest
from prometheus_client import CollectorRegistry, Gauge

import coord
from coord._backends import host_metrics
from coord._logs.warn_once import WarnOnce
from coord.metrics import collector, export, partial_page
from support.ports import free_port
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
    def check(wanted, path, wake):
        original(wanted, path, wake)
        if not wake.is_set():
            checked.set()

    checked = threading.Event()
    original = host_metrics.check_multiprocess_files
    monkeypatch.setattr(host_metrics, "check_multiprocess_files", check)
    if is_written:
        monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
        monkeypatch.setattr(collector, "is_multiprocess", lambda: True)
    monkeypatch.setattr(host_metrics, "_MIRROR_SECONDS", int(MAX_WAIT) if is_written else 1)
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


@pytest.fixture
def missing_modules(monkeypatch):
    """Make the import of the collector fail, as after a deployment has removed the package."""
    monkeypatch.delattr(coord.metrics, "collector")
    monkeypatch.setitem(sys.modules, "coord.metrics.collector", None)


def test_a_member_runs_without_default_metrics_that_cannot_be_imported(missing_modules, caplog):
    with coord.Node("a") as here:
        here.config["k"] = 1
        until(lambda: "The member is running without metrics" in caplog.text, "the warning")


@pytest.mark.parametrize("has_port", [False, True])
def test_requested_metrics_that_cannot_be_imported_prevent_the_start(missing_modules, has_port):
    options = {"metrics": f"127.0.0.1:{free_port()}"} if has_port else {"registry": CollectorRegistry()}
    with pytest.raises(coord.ConfigurationError, match="Cannot load the metrics modules"), coord.Node("a", **options):
        pass


def test_a_failing_collector_counts_as_application_metrics_but_a_private_registry_does_not():
    """A member does not move to a helper process if its port would then lose the application's metrics."""
    registry = CollectorRegistry()
    Gauge("queue_length", "Jobs in the queue.", registry=registry).set_function(lambda: 1 / 0)
    assert export.has_application_metrics(registry)
    assert not export.has_application_metrics(None)


def test_a_killed_worker_causes_no_warning(tmp_path, monkeypatch):
    clock = mock.Mock(return_value=0.0)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(partial_page, "clock", clock)
    monkeypatch.setattr(partial_page, "warn_once", mock.Mock())
    program = (
        "import os; from coord.metrics import partial_page; partial_page.clock = lambda: 0.0; "
        "check = partial_page.PartialPageCheck('coord'); check.announce(1); os._exit(0)"
    )
    with closing(partial_page.PartialPageCheck("coord")) as own:
        own.announce(1)
        subprocess.run([sys.executable, "-c", program], check=True, timeout=MAX_WAIT)
        clock.return_value += 3600
        own.on_scrape()
    partial_page.warn_once.assert_not_called()
