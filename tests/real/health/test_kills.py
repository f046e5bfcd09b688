"""A lone host warns when its serving processes keep being killed. Processes that normally end abruptly do not count."""

import shutil

import pytest

from coord._consensus.storage.directory import boot_id
from coord._platform.clock import clock
from support.releases import PREVIOUS, unpack
from support.slow import slow_after

# coord does not count the kills of a forked process.
pytestmark = pytest.mark.usefixtures("new_interpreters")

WARNING = "has restarted 3 times in 5"
PRELUDE = """
import multiprocessing, os, sys, threading

def serve(*arguments):
    import coord

    here = coord.from_env()
    is_serving = threading.Event()
    election = here.election(f"of {os.getpid()}")
    election.on_elected(lambda leadership: (is_serving.set(), leadership.stopping.wait()))
    election.volunteer()
    here.start()
    is_serving.wait()
    return here
"""
DAEMON = PRELUDE + "here = serve(); print(here.config.get('key'), flush=True); here.config['key'] = 1; sys.stdin.read()"
#: Each of these ends one process, or one program of a process, in a way that is not a kill.
ORDINARY = {
    "script with coord.open": """
import coord
is_serving = threading.Event()
here = coord.open(data_dir=os.environ["COORD_DATA_DIR"])
here.schedule("job", 3600, immediately=True)(is_serving.set)
is_serving.wait()
os._exit(0)
""",
    "forking job runner": "os.wait() if os.fork() else (serve(), os._exit(0))",
    "reloader that calls exec": """
serve()
if len(sys.argv) == 1:
    os.execv(sys.executable, [*sys.orig_argv, "reloaded"])
""",
    "short script": "serve()",
    "script without background work": "import coord; coord.from_env().start(); os._exit(0)",
    "pool": """
with multiprocessing.get_context("fork").Pool(1, serve) as pool:
    pool.apply(int)
""",
}


@pytest.fixture
def host(harness):
    return harness.deploy("one_machine")[0]


def start(host, **options):
    daemon = host.start("-c", DAEMON, **options)
    daemon.read()
    return daemon


def record_kills(host, *ages, boot=None):
    times = b" ".join(b"%d" % (clock() - age) for age in ages)
    (host.data_dir / "kills").write_bytes(b"%s\n%s \xff\0 damaged" % (boot or boot_id(), times))


def test_the_third_kill_is_reported_and_workers_that_die_together_count_once(host):
    for workers in (2, 1, 1):
        daemons = [start(host) for _ in range(workers)]
        host.kill()
        assert not any("has restarted" in daemon.errors for daemon in daemons)
    assert WARNING in start(host).errors
    assert len(list(host.data_dir.glob("serving-*"))) == 1
    assert "has restarted" not in start(host).errors, "a running worker is not a further kill"


@pytest.mark.parametrize(
    "start_of_work",
    [
        "coord.from_env().election('daemon').run(work)",
        "here = coord.open(data_dir=os.environ['COORD_DATA_DIR'], serve=True); here.on_leader(work); here.wait()",
    ],
    ids=["Election.run", "open with serve"],
)
def test_other_kinds_of_daemon_count(host, start_of_work):
    code = f"import os, coord; work = lambda leadership: (print(flush=True), input()); {start_of_work}"
    first = host.start("-c", code)
    first.read()
    first.kill()
    record_kills(host, 0, 0)
    second = host.start("-c", code)
    second.read()
    assert WARNING in second.errors


def test_old_kills_and_those_before_a_reboot_are_ignored(host):
    daemon = start(host)
    for age, boot in ((301, None), (0, b"another boot")):
        daemon.kill()
        record_kills(host, age, age, boot=boot)
        daemon = start(host)
        assert "has restarted" not in daemon.errors


@pytest.mark.parametrize("name", slow_after(2, list(ORDINARY)))
def test_an_ordinary_end_is_not_a_kill(host, name):
    host.run("-c", PRELUDE + ORDINARY[name])
    start(host).wait()
    assert (host.data_dir / "kills").read_bytes() == b""
    assert not list(host.data_dir.glob("serving-*"))


def test_a_killed_development_server_does_not_count(host):
    pytest.importorskip("django")
    runserver = "import django.core.management, sys; sys.argv = ['manage.py', 'runserver', '--noreload']"
    server = host.start("-c", f"{runserver}\n{DAEMON}")
    server.read()
    server.kill()
    start(host).wait()
    assert (host.data_dir / "kills").read_bytes() == b""


def test_the_previous_release_starts_and_restores_after_kills(host, tmp_path_factory):
    release = unpack(PREVIOUS, tmp_path_factory.getbasetemp())
    start(host).wait()
    start(host).kill()
    start(host).kill()
    assert (host.data_dir / "kills").read_bytes() and list(host.data_dir.glob("serving-*"))
    assert host.run("-c", DAEMON, release=release) == "1\n"

    host.run("-m", "coord.cli", "snapshot", "save", "backup", release=release)
    old = shutil.move(host.data_dir, host.directory / "old")
    host.run("-m", "coord.cli", "snapshot", "restore", "backup", "-d", host.data_dir, release=release)
    assert host.run("-c", DAEMON, release=release) == "1\n"

    shutil.rmtree(host.data_dir)
    shutil.copytree(old, host.data_dir, ignore=shutil.ignore_patterns("*.sock", "*.sock.direct"))
    assert host.run("-c", DAEMON, release=release) == "1\n"
