"""Tests for `coord doctor`: a correct setup passes, and each problem is reported with a fix."""

import json
import os
import socket
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import coord
from coord._consensus.security.keys import generate
from coord.cli.diagnostics import checks, doctor, measure
from coord.cli.diagnostics.checks import ERROR, PASSED, WARNING, Finding, MemberSetup
from coord.cli.diagnostics.measure import ProbeResult
from support.command_line import STEADY, StartNode, in_parallel, output, run
from support.ports import free_port
from support.waiting import MAX_WAIT

SHORT = ("--seconds", "0.2")


def run_doctor(*arguments: str, **environment: str) -> tuple[int, dict[str, dict[str, str]]]:
    """Run `coord doctor`, and return its exit code and its findings by the name of their check."""
    done = run("doctor", "-o", "json", *SHORT, *arguments, **environment)
    assert done.stderr == ""
    report = json.loads(done.stdout)
    assert {finding["mark"] for finding in report["findings"]} <= {PASSED, checks.SKIPPED, WARNING, ERROR}
    # Every warning and error must come with a fix.
    assert all(finding["fix"] for finding in report["findings"] if finding["mark"] in (WARNING, ERROR))
    return done.returncode, {finding["check"]: finding for finding in report["findings"]}


def marks(findings: dict[str, dict[str, str]], *names: str) -> list[str]:
    return [findings[name]["mark"] for name in names]


def test_before_the_first_start(workdir: Path) -> None:
    directory = workdir / "data"
    _, findings = run_doctor("-d", str(directory))
    assert marks(findings, "settings", "directory", "port", "members", "voters", "keys") == [PASSED] * 6
    assert not directory.exists()
    assert list(workdir.iterdir()) == []


@pytest.mark.parametrize(("user", "mark"), [("0", PASSED), ("1001", ERROR)])
def test_only_root_may_examine_the_directory_of_another_user(workdir, monkeypatch, user, mark):
    with coord.Node(data_dir=workdir / "data", registry=None):
        pass
    monkeypatch.setattr(checks, "current_user", lambda: user)
    monkeypatch.setattr(checks, "other_owner", lambda path: "1000")
    finding = checks.check_directory(MemberSetup(str(workdir / "data")))
    assert finding.mark == mark
    assert "chown" not in finding.fix


def test_a_member_that_stops_during_the_examination(workdir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def stop_first(*arguments):
        node.stop()
        return measure.member_lag(*arguments)

    monkeypatch.setattr(doctor, "member_lag", stop_first)
    with coord.Node(data_dir=workdir / "data", registry=None) as node:
        _, findings = run_doctor("-d", str(workdir / "data"))
    assert marks(findings, "voters") == [PASSED]


def test_a_running_group_is_checked_through_its_data_directory(
    workdir: Path, start_node: StartNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(doctor, "_ANSWER_SECONDS", MAX_WAIT)
    ports = {name: free_port() for name in "abc"}
    peers = ",".join(f"{name}=tcp://127.0.0.1:{port}" for name, port in ports.items())
    nodes = {}

    def start(name: str) -> None:
        address = f"tcp://127.0.0.1:{ports[name]}"
        arguments = ("--name", name, "--bind", address, "--peers", peers, "-d", str(workdir / name))
        nodes[name] = start_node(*arguments, COORD_OPTIONS=STEADY)

    in_parallel(*(partial(start, name) for name in ports))
    output("put", "k", "v", "-d", str(workdir / "a"))
    _, findings = run_doctor("-d", str(workdir / "a"))
    healthy = ("directory", "port", "addresses", "members", "protocol", "voters", "keys", "ulimit")
    assert marks(findings, *healthy) == [PASSED] * len(healthy), findings
    assert f"process {nodes['a'].process.pid}" in findings["directory"]["found"]
    assert "settings" not in findings

    nodes["c"].end()
    # The doctor waits this long for the stopped member.
    monkeypatch.setattr(doctor, "_ANSWER_SECONDS", 1.0)
    code, findings = run_doctor("-d", str(workdir / "a"))
    assert code == 1
    assert findings["members"]["mark"] == ERROR
    assert "c is unavailable" in findings["members"]["found"]


def test_an_embedded_member_reports_its_settings(workdir: Path) -> None:
    bind = f"ipc://{workdir}/a.sock"
    with coord.Node("a", bind=bind, peers={"a": bind}, data_dir=workdir / "data", registry=None):
        _, findings = run_doctor("-d", str(workdir / "data"))
        assert marks(findings, "directory", "port", "members") == [PASSED] * 3


def test_a_member_with_a_custom_control_address(workdir: Path, start_node: StartNode) -> None:
    bind = f"ipc://{workdir}/a.sock"
    arguments = ("--name", "a", "--bind", bind, "--peers", f"a={bind}", "-d", str(workdir / "data"))
    node = start_node(*arguments, "--control", f"ipc://{workdir}/elsewhere")
    _, findings = run_doctor("-d", str(workdir / "data"))
    assert findings["health"]["mark"] == WARNING
    assert "--name a" in findings["health"]["fix"]
    _, findings = run_doctor(*arguments)
    assert marks(findings, "directory", "port") == [PASSED, PASSED]
    assert f"process {node.process.pid}" in findings["port"]["found"]


def test_invalid_settings_are_found_before_the_start(workdir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor, "_ANSWER_SECONDS", 0.2)  # no member is running
    key = str(workdir / "key")
    generate(key)
    os.chmod(key, 0o644)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        bind = f"tcp://127.0.0.1:{taken.getsockname()[1]}"
        code, findings = run_doctor(
            *("--name", "b", "--bind", bind, "--peers", f"a=tcp://127.0.0.1:1,c={bind}", "--key", key),
            *("-d", str(workdir / "data")),
        )
    assert code == 1
    assert marks(findings, "settings", "port", "keys", "voters") == [ERROR, ERROR, ERROR, WARNING]
    assert "peers does not name this member, 'b'" in findings["settings"]["found"]
    assert "chmod 600" in findings["keys"]["found"]


def test_text_output_gives_the_reason_and_the_fix(workdir: Path) -> None:
    done = run("doctor", *SHORT, "--bind", "tcp://0.0.0.0:0", "-d", str(workdir / "data"), COLUMNS="120")
    assert done.returncode == 1
    about_keys = done.stdout.partition("✗  keys ")[2]
    why = about_keys.index("\n                Without keys, anyone who can connect can read and write all data.\n")
    assert why < about_keys.index("\n                Fix: If the group has a secret, set COORD_SECRET")
    assert done.stdout.endswith(", failed: 1\n")


SETUP = MemberSetup(
    "/", name="a", bind="tcp://10.0.0.1:7400", peers={"a": "tcp://a:7400", "b": "tcp://b:7400"}, voters=3
)
MOUNTS = [
    "22 1 8:1 / / rw - ext4 /dev/sda1 rw",
    "23 22 0:21 / /run rw - tmpfs tmpfs rw",
    r"24 22 0:30 / /a\040b rw - nfs4 host:/x rw",
]


@pytest.mark.parametrize(
    ("path", "kind"), [("/srv/x", "ext4"), ("/run/x", "tmpfs"), ("/runs", "ext4"), ("/a b/c", "nfs4")]
)
def test_the_file_system_of_a_path_is_found_by_its_mount_point(path: str, kind: str) -> None:
    assert measure.file_system_of(path, MOUNTS) == kind


@pytest.mark.parametrize(
    ("kind", "mark"), [("ext4", PASSED), ("tmpfs", ERROR), ("nfs4", ERROR), ("fuse.sshfs", ERROR), ("overlay", WARNING)]
)
def test_volatile_and_network_file_systems_are_reported(tmp_path: Path, kind: str, mark: str) -> None:
    finding = checks.check_file_system(MemberSetup(str(tmp_path)), [f"22 1 8:1 / / rw - {kind} somewhere rw"])
    assert finding is not None and finding.mark == mark


@pytest.mark.parametrize(
    ("check", "expected"),
    [
        (lambda: checks.check_lag(SETUP, 0.01), PASSED),
        (lambda: checks.check_lag(SETUP, 0.5), WARNING),
        (lambda: checks.check_lag(SETUP, 1.6), ERROR),
        (lambda: checks.check_clock(SETUP, -0.0005, 5.0), PASSED),
        (lambda: checks.check_clock(SETUP, -0.05, 5.0), ERROR),
        (lambda: checks.check_timeouts(SETUP, 0.01, 0.01, 0.01), PASSED),
        (lambda: checks.check_timeouts(SETUP, 0.2, 0.01, 0.1), WARNING),
        (lambda: checks.check_timeouts(SETUP, 0.2, 0.9, 0.1), ERROR),
        (lambda: checks.check_addresses(SETUP, {"a": ["10.0.0.1"], "b": ["10.0.0.2"]}), PASSED),
        (lambda: checks.check_addresses(SETUP, {"a": ["10.0.0.1"], "b": ["127.0.1.1"]}), ERROR),
        (lambda: checks.check_addresses(SETUP, {"a": ["10.0.0.1"], "b": []}), ERROR),
        (lambda: checks.check_members(SETUP, {"b": ProbeResult(0.01)}), PASSED),
        (lambda: checks.check_members(SETUP, {"b": ProbeResult(None, "gone"), "c": ProbeResult(0.01)}), ERROR),
        (lambda: checks.check_members(SETUP, {"b": ProbeResult(None, "gone")}), WARNING),
        (lambda: checks.check_encryption(SETUP), ERROR),
    ],
)
def test_thresholds_of_the_checks(check: Callable[[], Finding], expected: str) -> None:
    assert check().mark == expected


def reporting(**more: Any) -> MemberSetup:
    reported = {"release": coord.__version__, "protocol": 1, "speaks": {"a": 1, "b": 1}, **more}
    return MemberSetup("/", name="a", bind="tcp://10.0.0.1:7400", reported=reported)


def test_a_bind_port_that_differs_from_the_advertised_port() -> None:
    def dialled(address: str) -> Finding | None:
        return checks.check_advertised_address(
            MemberSetup("/", name="a", bind="tcp://0.0.0.0:7400", peers={"a": address})
        )

    assert dialled("tcp://10.0.0.1:7400") is None
    wrong = dialled("tcp://10.0.0.1:7401")
    assert wrong is not None
    assert wrong.mark == WARNING


def test_a_port_in_the_ephemeral_range() -> None:
    with socket.create_server(("127.0.0.3", 0)) as given:
        port = given.getsockname()[1]
    finding = checks.check_port(MemberSetup("/", bind=f"tcp://127.0.0.3:{port}"))
    assert finding.mark == WARNING
    assert "outgoing connections" in finding.found


def test_mismatched_releases_and_protocol_versions() -> None:
    assert checks.check_software(reporting()).mark == PASSED
    assert checks.check_software(reporting(release="0.0.1")).mark == WARNING
    protocols = [
        checks.check_versions(reporting(**more)) for more in ({}, {"speaks": {"a": 1, "b": 2}}, {"protocol": 9})
    ]
    assert [finding and finding.mark for finding in protocols] == [PASSED, WARNING, ERROR]


def test_metric_files_of_dead_processes(tmp_path: Path) -> None:
    (tmp_path / f"counter_{os.getpid()}.db").touch()
    environment = {"PROMETHEUS_MULTIPROC_DIR": str(tmp_path)}
    finding = checks.check_metrics(MemberSetup("/"), environment)
    assert finding is not None and finding.mark == PASSED
    # No process has this id, because Linux assigns none above 2**22.
    (tmp_path / "counter_99999999.db").touch()
    finding = checks.check_metrics(MemberSetup("/"), environment)
    assert finding is not None and finding.mark == WARNING
    assert checks.check_metrics(MemberSetup("/"), {}) is None


def test_the_disk_space_includes_the_quota_of_jobs(tmp_path: Path) -> None:
    options = coord.Options(max_state_bytes=100 << 20, wal_segment_bytes=1 << 20)
    assert f"take up to {checks.mib(603 << 20)}" in checks.check_free_space(MemberSetup(str(tmp_path), options)).found


def test_a_lower_quota_is_advised_only_if_the_log_fits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fix(free):
        monkeypatch.setattr(checks.shutil, "disk_usage", lambda path: SimpleNamespace(free=free))
        return checks.check_free_space(MemberSetup(str(tmp_path), options)).fix

    options = coord.Options(wal_segment_bytes=1 << 20)
    assert "max_state_bytes" in fix(3 << 20)
    assert fix(0) == "Free up space outside the data directory."
