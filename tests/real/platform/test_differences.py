"""Program names, waits, time zones, `coord doctor` without /proc, and the features that Windows refuses."""

import json
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import coord
from coord._backends.control.listener import address_in
from coord._concurrency.threads import wait_in_slices
from coord._platform.platforms import is_command
from coord._text.time_text import parse_time
from coord.cli.diagnostics import checks, measure
from coord.cli.main import main
from coord.cli.output import zoned_time
from coord.contrib import systemd
from coord.transports.ipc import is_listening
from support.consoles import run
from support.ports import free_port
from support.waiting import until

pytestmark = pytest.mark.ported

windows = pytest.mark.skipif(sys.platform != "win32", reason="platform: a rule of Windows")


@pytest.mark.parametrize("name", ["coord", "coord.exe", "coord-script.py", "coord.exe/__main__.py"])
def test_a_launcher_is_recognized(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", [os.path.abspath(name)])
    assert is_command()


def test_a_wait_may_exceed_the_longest_timeout_of_the_system() -> None:
    lock = threading.Lock()
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(wait_in_slices, lambda seconds: lock.acquire(timeout=seconds), 2 * threading.TIMEOUT_MAX)
        assert waiting.result()


def test_a_printed_time_is_accepted_even_if_the_zone_has_a_long_name(monkeypatch: pytest.MonkeyPatch) -> None:
    local = time.localtime(1_800_000_000)
    named = time.struct_time((*local, "W. Europe Standard Time", local.tm_gmtoff))
    monkeypatch.setattr(time, "localtime", lambda seconds: named)
    assert parse_time(zoned_time(1_800_000_000)).timestamp() == 1_800_000_000


def test_doctor_without_proc_distinguishes_the_members_port_from_a_taken_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def port_mark(directory: str) -> str:
        main(["doctor", "-o", "json", "--seconds", "0.05", "-d", str(tmp_path / directory), "--bind", bind])
        findings = json.loads(capsys.readouterr().out)["findings"]
        return next(finding["mark"] for finding in findings if finding["check"] == "port")

    monkeypatch.setattr(measure, "read_lines", lambda path: [])
    for module in "coord.cli.diagnostics.checks", "coord._consensus.storage.holder":
        monkeypatch.setattr(f"{module}.can_inspect_processes", lambda: False)
    bind = f"tcp://127.0.0.1:{free_port()}"
    with coord.Node(data_dir=tmp_path / "own", bind=bind, registry=None):
        until(lambda: is_listening(address_in(str(tmp_path / "own"))), "the control socket")
        assert port_mark("own") == "ok"
        assert port_mark("other") == "wrong"


@pytest.mark.parametrize(
    ("bind", "mark"), [(None, "ok"), ("tcp://127.0.0.1:7400", "ok"), ("tcp://*:7400", "wrong"), ("malformed", "wrong")]
)
def test_doctor_accepts_the_descriptor_limit_of_macos_for_a_local_member(
    bind: str | None, mark: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checks, "descriptor_limit", lambda: 256)
    assert checks.check_descriptors(checks.MemberSetup("data", bind=bind)).mark == mark


@windows
@pytest.mark.slow  # the quick tests run without Django and Flask
def test_every_module_imports(tmp_path: Path) -> None:
    program = """
import pkgutil, coord.cli, coord.contrib, coord.metrics, coord.testing
for package in (coord, coord.cli, coord.contrib, coord.metrics, coord.testing):
    find = pkgutil.walk_packages if package is coord.cli else pkgutil.iter_modules
    for module in find(package.__path__, package.__name__ + "."):
        if not module.name.endswith(("celery", "tooz")):
            __import__(module.name)
"""
    run(tmp_path, "-c", program)


@windows
@pytest.mark.parametrize("command", ["lock run a", "once run a b", "run-if-leader"])
def test_supervised_programs_are_refused(command: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*command.split(), "-d", str(tmp_path / "data"), "--", sys.executable, "-V"]) == 1
    assert "WSL" in capsys.readouterr().err
    assert not (tmp_path / "data").exists()


@windows
def test_a_helper_process_and_systemd_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(coord.Unsupported, match="thread"):
        coord.open(data_dir=tmp_path / "data", mode="process")
    assert not (tmp_path / "data").exists()
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    with pytest.raises(coord.Unsupported, match="NOTIFY_SOCKET"):
        systemd.notify(coord.Node(registry=None))
