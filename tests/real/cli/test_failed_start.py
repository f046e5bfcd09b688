"""`coord status` and `coord doctor` show why a member cannot start."""

import errno
import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path
from unittest import mock
from unittest.mock import Mock

import pytest

import coord
from coord._backends import helper, host, start_error
from coord._backends.client import ClientBackend
from coord._backends.member import MemberBackend
from coord._backends.start_error import START_ERROR_FILE, read_start_error, record_start_error
from coord._consensus.storage import disk
from coord._consensus.storage.directory import is_locked
from coord._consensus.storage.holder import recorded_pid
from coord._platform.files import open_stream
from coord.cli.connection import takeover
from coord.cli.diagnostics import doctor
from coord.cli.diagnostics.checks import ERROR, PASSED, WARNING
from coord.cli.diagnostics.start_checks import check_data
from support.command_line import environment, error_line, output, run
from support.releases import PREVIOUS, unpack
from support.waiting import LONG_WAIT, MAX_WAIT, until

OPTIONS = coord.Options(wal_segment_bytes=64 << 10, session_ttl=200.0, disk_stall_timeout=300.0)
SETTINGS = {"options": OPTIONS, "registry": None}


def node(path, name=None, **more):
    return coord.Node(name, data_dir=path, **SETTINGS, **more)


def start(coordinator):
    with coordinator:
        pass


def damage(path):
    segment = max(path.glob("wal-" + "?" * 16))
    assert b"first value" in segment.read_bytes()
    segment.write_bytes(segment.read_bytes().replace(b"first value", b"other value"))


def fail_to_start(path, error, **more):
    with mock.patch.object(MemberBackend, "_locate", side_effect=error), pytest.raises(type(error)):
        start(node(path, **more))


def findings(path):
    done = run("doctor", "-o", "json", "--seconds", "0.01", "-d", str(path))
    return {finding["check"]: finding for finding in json.loads(done.stdout)["findings"]}


def contents(path):
    return {file.name: (file.read_bytes(), file.stat().st_mtime_ns) for file in path.iterdir() if file.is_file()}


@pytest.fixture(autouse=True)
def no_wait_for_takeover(monkeypatch):
    monkeypatch.setattr(takeover, "_TAKEOVER_SECONDS", 0.0)
    monkeypatch.setattr(doctor, "_ANSWER_SECONDS", 0.0)


@pytest.fixture(autouse=True)
def no_fallback_to_a_thread(monkeypatch):
    """On a busy machine, a helper process may load so slowly that the member would run on a thread instead."""
    monkeypatch.setattr(host, "_LOAD_SECONDS", MAX_WAIT)


@pytest.fixture
def path(workdir):
    with node(workdir / "d") as member:
        member.config["first"] = "first value"
        member.config["second"] = "second value"
    until(lambda: not is_locked(str(workdir / "d")), "a slow last sync has ended")
    return workdir / "d"


@pytest.mark.parametrize(
    "make",
    [
        node,
        lambda path: coord.open(data_dir=path, **SETTINGS),
        lambda path: coord.from_env(data_dir=path, **SETTINGS),
        pytest.param(
            lambda path: coord.open(data_dir=path, mode="process", timeout=LONG_WAIT, **SETTINGS),
            marks=pytest.mark.posix,
        ),
    ],
    ids=["Node", "open", "from_env", "helper"],
)
def test_every_entry_point_records_its_error_until_a_start_succeeds(path, make):
    intact = contents(path)
    damage(path)
    with pytest.raises(coord.StorageError, match="is damaged") as raised:
        start(make(path))
    assert read_start_error(str(path)).error == str(raised.value)
    for name, (data, _) in intact.items():
        (path / name).write_bytes(data)
    with make(path):
        assert not (path / START_ERROR_FILE).exists()


def test_both_commands_print_the_error(path, workdir):
    damage(path)
    with pytest.raises(coord.StorageError) as raised:
        start(node(path))
    text, at = str(raised.value), read_start_error(str(path)).at
    line = error_line(1, "status", "-d", str(path))
    assert text in line and time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(at)) in line
    expected = [{"data_dir": str(path), "at": at, "error": text}]
    assert json.loads(run("status", "-d", str(path), "-o", "json").stdout)["start_errors"] == expected
    with node(workdir / "other"):
        done = run("status", "-d", str(path), "-d", str(workdir / "other"), "-o", "json")
    reply = json.loads(done.stdout)
    assert (done.returncode, reply["role"], reply["start_errors"]) == (1, "leader", expected)
    found = findings(path)
    assert text in found["last start"]["found"]
    assert found["data"]["mark"] == ERROR and "is damaged" in found["data"]["found"]
    assert "another member" not in found["data"]["found"]


@pytest.mark.parametrize("flags", [(), ("--watch",)])
def test_a_failed_start_is_a_problem_in_the_json(path, flags):
    fail_to_start(path, OSError("the cause"))
    done = run("status", "-d", str(path), "-o", "json", *flags)
    record = json.loads(done.stdout)
    [problem] = record["problems"]
    assert (done.returncode, record["problem_count"]) == (1, 1)
    assert problem.keys() == {"kind", "name", "text", "remedy", "severity", "scope"}
    assert (problem["kind"], problem["name"], problem["severity"]) == ("unreachable", str(path), "critical")
    assert "the cause" in problem["text"] and record["unchecked"]


@pytest.mark.parametrize(("names", "severity"), [(["node"], "critical"), (["node", "b", "c"], "warning")])
def test_a_failed_start_is_only_critical_without_other_members(path, workdir, names, severity):
    peers = {name: f"ipc://{workdir}/{name}.sock" for name in names}
    fail_to_start(path, OSError("the cause"), name="node", bind=peers["node"], peers=peers)
    [problem] = json.loads(run("status", "-d", str(path), "-o", "json").stdout)["problems"]
    assert problem["severity"] == severity


def test_a_failed_start_is_a_problem_in_the_reply_of_another_member(path, workdir):
    fail_to_start(path, OSError("the cause"))
    with node(workdir / "other"):
        reply = json.loads(run("status", "-d", str(path), "-d", str(workdir / "other"), "-o", "json").stdout)
    assert (reply["role"], reply["problems"][0]["name"]) == ("leader", str(path))
    assert reply["problem_count"] == len(reply["problems"])


def test_doctor_verifies_a_group_that_only_the_application_names(workdir):
    with node(workdir / "d", group="orders"):
        pass
    found = findings(workdir / "d")
    assert found["directory"]["mark"] == found["data"]["mark"] == PASSED
    done = run("doctor", "--seconds", "0.01", "-d", str(workdir / "d"), "--group", "coord")
    assert done.returncode == 1 and "not 'node' of 'coord'" in done.stdout


def test_a_failed_takeover_is_recorded(path, monkeypatch):
    first = coord.open(data_dir=path, **SETTINGS)
    with first, coord.open(data_dir=path, **SETTINGS) as second:
        with monkeypatch.context() as patch:
            patch.setattr(MemberBackend, "_locate", Mock(side_effect=OSError("the cause")))
            first.stop()
            until(lambda: read_start_error(str(path)), "the record")
            assert "the cause" in error_line(1, "status", "-d", str(path))
            assert findings(path)["last start"]["mark"] == ERROR
        second.config.put("k", 1, timeout=MAX_WAIT)
        until(lambda: not (path / START_ERROR_FILE).exists(), "the removal")


@pytest.mark.posix
def test_the_death_of_a_starting_helper_process_is_recorded(path, monkeypatch):
    monkeypatch.setattr(helper.Helper, "_send_start", lambda self, timeout: self._send(helper.STOP, 0.0))
    with pytest.raises(coord.CoordError, match="died"):
        start(coord.open(data_dir=path, mode="process", timeout=LONG_WAIT, **SETTINGS))
    assert "died" in read_start_error(str(path)).error


def test_a_worker_that_stops_its_new_member_records_why(path, monkeypatch):
    # On a slow disk, the member would otherwise still have the directory's lock, and nothing would be recorded.
    monkeypatch.setattr("coord._process.stop_limits.CLOSE_SECONDS", MAX_WAIT)
    monkeypatch.setattr(disk, "_CLOSE_SECONDS", MAX_WAIT)
    monkeypatch.setattr(ClientBackend, "begin_lifetime", Mock(side_effect=coord.Unavailable("the cause")))
    with pytest.raises(coord.Unavailable):
        start(coord.open(data_dir=path, **SETTINGS))
    assert read_start_error(str(path)).error == "the cause"


def test_the_record_has_no_secret(path):
    fail_to_start(path, OSError(f"postgresql://app:hunter2@db/x password=hunter2 COORD_SECRET={'5f' * 32}"))
    assert read_start_error(str(path)).error == "postgresql://app:***@db/x password=*** COORD_SECRET=***"
    assert "hunter2" not in (path / START_ERROR_FILE).read_text()


def assert_commands_show(path, text):
    for command in ("status", "leader", "register get k", "job pause report", "lock run name -- true"):
        words, _, program = command.partition(" -- ")
        line = error_line(1, *words.split(), "-d", str(path), *(["--", program] if program else []))
        assert text in line and "is running" not in line, command
    [failure] = json.loads(run("status", "-d", str(path), "-o", "json").stdout)["start_errors"]
    assert failure["error"] == text


def assert_a_start_clears_the_error(path):
    with node(path):
        assert run("status", "-d", str(path)).returncode == 0
    for command in ("status", "leader"):
        line = error_line(1, command, "-d", str(path))
        assert "failed to start" not in line and "is running" in line


@pytest.mark.parametrize("renamed", [{"group": "shop"}, {"name": "other"}], ids=["group", "member"])
def test_commands_show_the_error_of_a_renamed_group_or_member(path, renamed):
    with pytest.raises(coord.IdentityError) as raised:
        start(node(path, **renamed))
    assert_commands_show(path, str(raised.value))
    assert_a_start_clears_the_error(path)


def test_commands_show_the_error_if_no_file_can_be_created(path, monkeypatch):
    def without_inodes(name, flags, *arguments, **options):
        if flags & os.O_CREAT:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return open_stream(name, flags, *arguments, **options)

    monkeypatch.setattr(start_error, "open_stream", without_inodes)
    for text in ("an earlier cause", "no inode is free"):
        fail_to_start(path, OSError(text))
    assert not (path / START_ERROR_FILE).exists() and recorded_pid(str(path)) == os.getpid()
    assert_commands_show(path, "no inode is free")
    assert_a_start_clears_the_error(path)


def test_a_missing_identity_is_recorded(path):
    (path / "identity").unlink()
    with pytest.raises(coord.StorageError) as raised:
        start(node(path))
    assert read_start_error(str(path)).error == str(raised.value)


def test_only_a_failure_that_leaves_no_member_is_recorded(path, workdir):
    for interruption in (KeyboardInterrupt(), coord.ClosedError("stopped")):
        fail_to_start(path, interruption)
    with node(path):
        with pytest.raises(coord.IdentityError, match="in use") as lost_race:
            start(node(path))
        fail_to_start(path, OSError("before the lock is requested"))
        fail_to_start(path, OSError("another group"), group="other")
    record_start_error(str(path), lost_race.value)
    assert not (path / START_ERROR_FILE).exists()
    (workdir / "empty").mkdir()
    fail_to_start(workdir / "empty", OSError("no identity"))
    assert not os.listdir(workdir / "empty")


def test_a_damaged_identity_is_recorded_only_beside_a_log(path):
    (path / "identity").write_text("garbage")
    with pytest.raises(coord.StorageError):
        start(node(path))
    assert "identity file" in read_start_error(str(path)).error
    for file in [path / START_ERROR_FILE, *path.glob("wal-*")]:
        file.unlink()
    fail_to_start(path, OSError("another program's directory"))
    assert not (path / START_ERROR_FILE).exists()


def test_a_repeated_error_is_written_once_a_minute(path, monkeypatch):
    clock = Mock()
    monkeypatch.setattr(start_error, "time", clock)
    for now, text, recorded in [(1000, "a", 1000), (1059, "a", 1000), (1060, "a", 1060), (1061, "b", 1061)]:
        clock.time.return_value = now
        record_start_error(str(path), OSError(text))
        assert read_start_error(str(path)) == start_error.StartError(recorded, text)


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EROFS])
def test_an_unwritable_record_does_not_change_the_start(path, monkeypatch, number):
    for name in ("open_stream", "remove"):
        monkeypatch.setattr(start_error, name, Mock(side_effect=OSError(number, os.strerror(number))))
    fail_to_start(path, coord.Unavailable("the cause"))
    start(node(path))


def test_a_malformed_record_is_ignored(path):
    fail_to_start(path, OSError("the cause"))
    good = json.loads((path / START_ERROR_FILE).read_text())
    for bad in ["", "{", "[]", "{}", *(json.dumps({**good, "at": at}) for at in ("now", 1e300, float("nan")))]:
        (path / START_ERROR_FILE).write_text(bad)
        assert "failed to start" not in error_line(1, "status", "-d", str(path))


@pytest.mark.slow
@pytest.mark.parametrize("release", [None, PREVIOUS])
def test_the_record_does_not_disturb_a_start_a_backup_or_a_restore(path, workdir, release):
    source = Path(coord.__file__).parent.parent if release is None else unpack(release, workdir)

    def python(*arguments):
        variables = environment(PYTHONPATH=str(source))
        subprocess.run([sys.executable, *arguments], env=variables, cwd=workdir, timeout=MAX_WAIT, check=True)

    def command(*arguments):
        output(*arguments) if release is None else python("-m", "coord", *arguments)

    def start_and_expect(value):
        python(
            "-c", f"import coord\nwith coord.open(data_dir='d') as here: assert here.config.get('first') == {value!r}"
        )
        assert read_start_error(str(path)) is None

    def leave_only_the_record():
        fail_to_start(path, OSError("the cause"))
        assert read_start_error(str(path))
        for name in set(os.listdir(path)) - {START_ERROR_FILE}:
            (path / name).unlink()

    backup = str(workdir / "backup")
    fail_to_start(path, OSError("the cause"))
    assert run("snapshot", "save", backup, "-d", str(path)).returncode == 0
    start_and_expect("first value")
    leave_only_the_record()
    command("snapshot", "restore", backup, "-d", str(path))
    start_and_expect("first value")
    leave_only_the_record()
    start_and_expect(None)


def test_a_recovery_makes_the_record_obsolete(path):
    fail_to_start(path, OSError("the cause"))
    assert run("recover", "--force-new-cluster", "-d", str(path), "--yes-i-know", "coord").returncode == 0
    assert read_start_error(str(path)) is None


def test_doctor_passes_intact_data_without_changing_it(path):
    fail_to_start(path, OSError("a cause that has been fixed"))
    before = contents(path)
    found = findings(path)
    assert (found["data"]["mark"], found["last start"]["mark"]) == (PASSED, WARNING)
    assert contents(path) == before


def test_doctor_passes_a_torn_tail(path):
    segment = max(path.glob("wal-" + "?" * 16))
    segment.write_bytes(segment.read_bytes()[:-4] + b"torn")
    assert "torn tail" in output("wal", "verify", str(path))
    before = contents(path)
    assert check_data(str(path)).mark == PASSED
    assert contents(path) == before


@pytest.mark.parametrize("pattern", ["wal-*", "identity"])
def test_doctor_fails_if_a_needed_file_is_missing(path, pattern):
    for file in path.glob(pattern):
        file.unlink()
    assert findings(path)["data"]["mark"] == ERROR


def test_doctor_fails_for_a_damaged_snapshot_only_if_a_start_needs_it(path, workdir):
    restored = workdir / "restored"
    assert run("snapshot", "save", str(workdir / "backup"), "-d", str(path)).returncode == 0
    output("snapshot", "restore", str(workdir / "backup"), "-d", str(restored))
    (snapshot,) = restored.glob("snapshot-*")
    snapshot.write_bytes(snapshot.read_bytes().replace(b"first value", b"other value"))
    assert check_data(str(restored)).mark == ERROR
    shutil.copy(snapshot, path)
    assert check_data(str(path)).mark == WARNING
    start(node(path))


@pytest.mark.parametrize(("starts", "mark"), [(1, PASSED), (100, WARNING)])
def test_a_member_that_starts_during_the_verification_is_not_damage(path, monkeypatch, starts, mark):
    read_log = disk.read_log
    remaining = [None] * starts

    def read_during_start(files, directory):
        if is_locked(directory) or not remaining:
            return read_log(files, directory)
        remaining.pop()
        names = files.names(directory)
        start(node(path))  # replaces the segment that was listed
        return read_log(Mock(wraps=files, names=lambda _: names), directory)

    monkeypatch.setattr(disk, "read_log", read_during_start)
    assert check_data(str(path)).mark == mark
