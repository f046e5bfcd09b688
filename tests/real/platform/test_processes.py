"""A killed process is noticed with or without pidfds and /proc, and a live process is never taken for dead."""

import errno
import os
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import coord
from coord._consensus.storage import liveness
from coord._host import process_locks, processes
from coord._host.processes import has_exited, is_abandoned, is_running, look_up, publish
from coord._platform import files
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.ported

needs_proc = pytest.mark.skipif(processes.this_process() is None, reason="platform: needs /proc")
with_proc = pytest.mark.parametrize("system", [pytest.param("proc", marks=needs_proc)], indirect=True)
without_proc = pytest.mark.parametrize("system", ["lock"], indirect=True)

NUMBER = 7
#: Runs each line of its input.
CHILD = """
import os, sys, threading
from coord._host import processes
vars(os).pop("pidfd_open", None)
if sys.argv[1] == "lock":
    processes._host = lambda: open("/missing")
for line in sys.stdin:
    exec(line)
    print("done", flush=True)
"""
PUBLISH = f"lock = processes.publish({NUMBER})[1]"
#: A session lasts longer than any test waits.
OPTIONS = {"wal_segment_bytes": 64 << 10, "session_ttl": 300.0, "default_timeout": MAX_WAIT}


def fail(*_):
    raise OSError(errno.EROFS, "not available")


@pytest.fixture(params=[pytest.param("proc", marks=needs_proc), "lock"])
def system(request, monkeypatch, tmp_path):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    if request.param == "lock":
        monkeypatch.setattr(processes, "_host", fail)
    return request.param


@pytest.fixture
def start(system):
    with ExitStack() as stack:

        def start(line=PUBLISH, prefix=()):
            command = [*prefix, sys.executable, "-c", CHILD, system]
            child = stack.enter_context(subprocess.Popen(command, stdin=-1, stdout=-1, text=True))
            stack.callback(child.kill)
            run(child, line)
            return child

        yield start


def run(child, line):
    print(line, file=child.stdin, flush=True)
    assert child.stdout.readline() == "done\n"


def kill(child):
    child.kill()
    child.wait()


def lock_file():
    return Path(process_locks._directory(), str(NUMBER))


@pytest.fixture
def dead(start):
    """Return a killed process. A live process on another machine looks the same: an unused pid and a free lock."""
    child = start()
    process = look_up(NUMBER)
    assert is_running(process) and not has_exited(process) and not is_abandoned(NUMBER)
    kill(child)
    until(lambda: has_exited(process) and is_abandoned(NUMBER), "the exit is proven")
    assert not is_running(process)
    return process


@pytest.mark.parametrize("is_restart", [False, True], ids=["beside others", "with the whole application"])
def test_the_lock_of_a_killed_worker_passes_on(start, tmp_path, is_restart):
    path = str(tmp_path / "d")
    with ExitStack() as stack:

        def open_here():
            options = coord.Options(**OPTIONS)
            return stack.enter_context(coord.open("a", data_dir=path, mode="thread", registry=None, options=options))

        here = None if is_restart else open_here()
        child = start(f"import coord; options = coord.Options(**{OPTIONS})")
        run(child, f"here = coord.open('a', data_dir={path!a}, mode='thread', registry=None, options=options)")
        run(child, "hold = here.lock('x').acquire()")
        kill(child)
        with (here or open_here()).lock("x", timeout=MAX_WAIT):
            pass


@without_proc
@pytest.mark.parametrize("change", ["deleted", "restored", "truncated", "network file system", "disk image"])
def test_only_the_original_file_on_its_own_machine_is_proof(dead, change, monkeypatch, tmp_path):
    if change == "deleted":
        shutil.rmtree(lock_file().parent)
    elif change == "restored":
        os.replace(shutil.copy(lock_file(), tmp_path / "copy"), lock_file())
    elif change == "truncated":
        lock_file().write_bytes(lock_file().read_bytes()[:-1])
    elif change == "network file system":
        monkeypatch.setattr(socket, "gethostname", lambda: "another machine")
    else:
        later = process_locks._booted_at() + 3600
        monkeypatch.setattr(process_locks, "_booted_at", lambda: later)
    assert not has_exited(dead)


@without_proc
def test_lock_files_have_the_formats_that_released_workers_read(system, monkeypatch, tmp_path):
    def file_id(path):
        return f"{path.stat().st_dev} {path.stat().st_ino}"

    def content(path):
        return files.read_bytes(str(path)).decode()

    monkeypatch.setattr(socket, "gethostname", lambda: "machine")
    monkeypatch.setattr(process_locks, "_booted_at", lambda: 1.5)
    monkeypatch.setattr(liveness, "boot_id", lambda: b"boot")
    with ExitStack() as stack:
        stack.callback(publish(NUMBER)[1].release)
        assert content(lock_file()) == f"'machine' {file_id(lock_file())}\n1.5\nlock {os.getpid()} {NUMBER}\n"
        stack.callback(liveness.LivenessLock(str(tmp_path), "w", 6).release)
        assert content(tmp_path / "alive-w") == f"6\n      boot {file_id(tmp_path / 'alive-w')}\n"


@without_proc
def test_a_lock_is_proof_only_for_its_own_process(dead):
    assert not has_exited(dead._replace(pid=1 << 30))


@with_proc
def test_a_process_of_another_boot_has_not_exited(dead):
    assert not has_exited(dead._replace(host=f"other-{dead.host}"))


def test_a_process_that_closes_all_descriptors_has_not_exited(start):
    run(start(), "os.closerange(3, 256)")
    until(lambda: is_abandoned(NUMBER), "the lock is free")
    assert not has_exited(look_up(NUMBER))


@pytest.mark.posix
def test_a_process_that_calls_exec_has_not_exited(start):
    run(start(), "os.execvp('sh', ['sh', '-c', 'echo done; read line'])")
    assert is_abandoned(NUMBER) and not has_exited(look_up(NUMBER))


@pytest.mark.posix
def test_a_forked_child_neither_releases_nor_keeps_the_lock(start):
    parent = start()
    run(parent, "os.wait() if os.fork() else os._exit(lock.release() or 0)")
    assert is_running(look_up(NUMBER)) and not is_abandoned(NUMBER)
    run(parent, "os.fork() and os._exit(0)")
    parent.wait()
    assert is_abandoned(NUMBER) and has_exited(look_up(NUMBER))
    parent.communicate()


@needs_proc
@pytest.mark.parametrize("proc", [["--mount-proc"], []], ids=["own proc", "outer proc"])
def test_a_process_in_another_pid_namespace_has_not_exited(start, proc):
    container = ["unshare", "--pid", "--fork", "--kill-child", *proc]
    if subprocess.run([*container, "true"], capture_output=True, check=False).returncode:
        pytest.skip("platform: only root can make a container here")
    start()
    inside = start(f"assert not processes.has_exited(processes.look_up({NUMBER}))", container)
    if not proc:
        run(inside, "assert processes.this_process() is None")


@with_proc
def test_a_zombie_has_exited_only_once_all_its_threads_have(start):
    child = start()
    process = look_up(NUMBER)
    run(child, "import ctypes; threading.Thread(target=threading.Event().wait).start()")
    print("ctypes.CDLL(None).pthread_exit(0)", file=child.stdin, flush=True)
    until(lambda: processes._status(child.pid)[0] == b"Z", "the main thread exits")
    assert not has_exited(process)
    child.kill()
    until(lambda: has_exited(process), "the unreaped process counts as dead")


@with_proc
def test_a_poll_with_no_time_budget_reads_one_status_and_later_polls_find_every_exit(dead, monkeypatch):
    monkeypatch.setattr(processes, "_READING_SECONDS", 0)
    watcher = processes.ExitWatcher(print, print, (exits := []).append)
    replaced = {processes.this_process()._replace(started=-n) for n in range(1, 9)}
    watcher.polled = {dead, processes.this_process(), *replaced}
    watcher.poll()
    assert dead in exits and len(exits) <= 2
    until(lambda: watcher.poll() or set(exits) == {dead, *replaced}, "all reused ids are found")


@without_proc
@pytest.mark.posix
def test_a_directory_that_others_can_write_is_not_used(dead):
    lock_file().parent.chmod(0o777)
    assert not has_exited(dead)


@without_proc
def test_a_read_only_file_system_gives_no_proof(system, monkeypatch):
    monkeypatch.setattr(files, "make_private_directory", fail)
    process, lock = publish(NUMBER)
    assert not is_running(process) and look_up(NUMBER) is None
    lock.release()


@without_proc
def test_the_oldest_files_of_dead_processes_are_removed(system, monkeypatch):
    monkeypatch.setattr(process_locks, "_FILES_MAX", 8)
    monkeypatch.setattr(process_locks, "_TOUCH_SECONDS", 0)
    process, lock = publish(NUMBER)
    os.utime(lock_file(), (1e9, 1e9))
    for number in range(100, 130):
        left = lock_file().with_name(str(number))
        left.touch()
        os.utime(left, (1e9 + number, 1e9 + number))
        publish(1000 + number)[1].release()
        assert left.exists() and len(os.listdir(left.parent)) <= 8
    assert is_running(process)
    lock.touch()
    assert lock_file().stat().st_mtime > left.stat().st_mtime
    lock.release()
    assert not lock_file().exists()
