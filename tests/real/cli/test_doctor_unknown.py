"""If `coord doctor` cannot check something, it reports neither a pass nor damage."""

import errno
import json
import os
from unittest.mock import Mock

import pytest

import coord
from coord._backends.control.client import ControlClient, Unreachable
from coord._backends.control.errors import TIMEOUT, CommandError
from coord._text.remedies import for_errno
from coord.cli.diagnostics import checks, doctor
from coord.cli.diagnostics.checks import ERROR, PASSED, WARNING, MemberSetup
from coord.cli.diagnostics.problem_findings import problem_findings
from support.command_line import run
from support.ports import free_port
from support.waiting import MAX_WAIT

NO_ANSWER = CommandError("not responding", TIMEOUT)
USER = 54321


def marks(path, *arguments):
    done = run("doctor", "-o", "json", "--seconds", "0.01", "-d", str(path), *arguments)
    return {finding["check"]: finding["mark"] for finding in json.loads(done.stdout)["findings"]}


@pytest.fixture
def running(workdir):
    with coord.open(data_dir=workdir / "data", registry=None):
        yield workdir / "data"


@pytest.fixture
def stopped(workdir):
    with coord.open(data_dir=workdir / "data", registry=None):
        pass
    return workdir / "data"


@pytest.mark.parametrize("error", [NO_ANSWER, Unreachable("refused")])
def test_a_member_that_does_not_answer_fails(running, monkeypatch, error):
    monkeypatch.setattr(doctor, "_ANSWER_SECONDS", 0.0)
    monkeypatch.setattr(ControlClient, "call", Mock(side_effect=error))
    found = marks(running)
    assert found["health"] == ERROR
    assert not found.keys() & {"members", "voters", "keys"}, "these would describe the defaults, not the member"
    assert marks(running, "--name", checks.ALONE)["health"] == ERROR


@pytest.mark.parametrize("name", ["", "new"])
def test_a_read_only_volume_is_not_blamed_on_the_user(workdir, monkeypatch, name):
    monkeypatch.setattr(os, "access", Mock(return_value=False))
    monkeypatch.setattr("tempfile.TemporaryFile", Mock(side_effect=OSError(errno.EROFS, "Read-only file system")))
    finding = checks.check_directory(Mock(data_dir=str(workdir / name)))
    assert (finding.mark, finding.fix) == (ERROR, for_errno(errno.EROFS))
    assert "read-write" in finding.fix


def test_a_member_that_hangs_during_the_checks_fails(running, monkeypatch):
    monkeypatch.setattr(doctor, "member_lag", Mock(side_effect=NO_ANSWER))
    assert marks(running)["health"] == ERROR


def test_a_takeover_is_awaited(running, monkeypatch):
    errors = [Unreachable("refused")]

    def connect(address):
        if errors:
            raise errors.pop()
        return ControlClient(address)

    monkeypatch.setattr(doctor, "_ANSWER_SECONDS", MAX_WAIT)
    monkeypatch.setattr(doctor, "ControlClient", connect)
    monkeypatch.setattr(doctor, "member_lag", Mock(side_effect=Unreachable("closed")))
    found = marks(running)
    assert found["health"] == PASSED
    assert "coverage" not in found


def test_a_stopped_application_is_not_a_failure(stopped):
    found = marks(stopped)
    assert found["directory"] == PASSED
    assert found["health"] == WARNING
    assert ERROR not in found.values()


def test_only_a_used_directory_lacks_its_member(workdir):
    assert "health" not in marks(workdir / "a")
    with coord.open("a", data_dir=workdir / "a", registry=None):
        assert marks(workdir / "a")["health"] == PASSED
    assert marks(workdir / "a")["health"] == ERROR
    assert marks(workdir / "a", "--name", "a")["health"] == WARNING, "a service may run this before its start"


def test_a_name_alone_describes_only_a_member_without_peers(workdir):
    peers = {name: f"tcp://127.0.0.1:{free_port()}" for name in "ab"}
    with coord.Node("a", bind=peers["a"], peers={"a": peers["a"]}, data_dir=workdir / "a", registry=None) as node:
        node.config.put("k", 1, timeout=MAX_WAIT)
    assert marks(workdir / "a", "--name", "a")["voters"] == PASSED
    with coord.Node("a", bind=peers["a"], peers={"a": peers["a"]}, data_dir=workdir / "a", registry=None) as node:
        node.cluster.add("b", peers["b"], learner=True, timeout=MAX_WAIT)
    found = marks(workdir / "a", "--name", "a")
    assert found["port"] == WARNING
    assert not found.keys() & {"members", "voters"}, "these would describe a group of one member"
    assert marks(workdir / "a", "--name", "b")["directory"] == ERROR
    assert marks(workdir / "a", "--name", "a", "--key", str(workdir / "missing"))["keys"] == ERROR


@pytest.mark.parametrize(
    "error", [OSError(errno.EACCES, "denied"), OSError(errno.EMFILE, "too many"), coord.IdentityError("newer format")]
)
def test_an_unreadable_identity_is_not_a_lost_disk(tmp_path, monkeypatch, error):
    monkeypatch.setattr(checks, "read_identity", Mock(side_effect=error))
    setup = MemberSetup(str(tmp_path))
    finding = checks.check_directory(setup)
    assert finding.mark == ERROR
    assert "lost disk" not in finding.fix
    assert checks.check_unknown_group(setup).mark == WARNING


def test_a_damaged_identity_is_a_lost_disk(tmp_path):
    (tmp_path / "identity").write_bytes(b"damaged")
    assert "lost disk" in checks.check_directory(MemberSetup(str(tmp_path))).fix


@pytest.mark.skipif(os.geteuid() != 0, reason="platform: needs root")
@pytest.mark.parametrize("owner", [USER, 0], ids=["own directory", "volume"])
def test_root_reports_files_that_the_service_cannot_use(stopped, owner):
    for path in stopped.iterdir():
        os.chown(path, USER, USER)
    os.chown(stopped, owner, USER)
    stopped.chmod(0o770)
    (stopped / "lost+found").mkdir(0o700)
    assert checks.check_directory(MemberSetup(str(stopped))).mark == PASSED
    (stopped / "backup.snap").touch(0o600)
    assert checks.check_directory(MemberSetup(str(stopped))).mark == WARNING
    segment = next(stopped.glob("wal-*"))
    os.chown(segment, 0, 0)
    finding = checks.check_directory(MemberSetup(str(stopped)))
    assert finding.mark == ERROR
    assert segment.name in finding.found
    assert f"chown -R {USER} " in finding.fix


def test_a_member_whose_process_is_not_visible(workdir, monkeypatch):
    monkeypatch.setattr(doctor, "holder_of", lambda directory: None)
    monkeypatch.setattr(checks, "can_inspect_processes", lambda: True)
    bind = f"tcp://127.0.0.1:{free_port()}"
    with coord.Node("a", bind=bind, peers={"a": bind}, data_dir=workdir / "data", registry=None):
        found = marks(workdir / "data")
    assert (found["port"], found["ulimit"]) == (PASSED, WARNING)


@pytest.mark.skipif(not checks.can_inspect_processes(), reason="platform: needs /proc")
def test_exhausted_descriptors_are_named(monkeypatch):
    monkeypatch.setattr(checks, "descriptors_of", lambda pid: 3)
    assert "is using all" in checks.check_descriptors(MemberSetup("data", pid=os.getpid())).found


def test_missing_measurements_do_not_pass(tmp_path, monkeypatch):
    monkeypatch.setattr(checks, "sync_times", Mock(side_effect=PermissionError))
    setup = MemberSetup(str(tmp_path), voters=3, reported={"protocol": 1, "speaks": {}})
    finding, disk = checks.check_disk(setup, 0.0)
    assert "not measured" in finding.found
    assert checks.check_timeouts(setup, disk, 0.001, 0.001).mark == WARNING
    assert checks.check_members(setup, {}).mark == WARNING
    assert checks.check_versions(setup).mark == WARNING


@pytest.mark.parametrize(("kind", "mark"), [("writes", WARNING), ("no candidate", checks.SKIPPED)])
def test_an_unchecked_part_warns_unless_it_is_a_limit_of_the_backend(kind, mark):
    health, coverage = problem_findings({"unchecked": [{"what": "a part", "kinds": [kind]}]})
    assert health.found == "no problems in the parts that were checked"
    assert coverage.mark == mark


def test_a_client_that_cannot_read_the_problems_warns(monkeypatch):
    monkeypatch.setattr(doctor, "overview_of", Mock(return_value={"problem": "permission denied"}))
    monkeypatch.setattr(doctor, "caller_of", Mock())
    assert [finding.mark for finding in doctor._client_problems(Mock())] == [WARNING]
