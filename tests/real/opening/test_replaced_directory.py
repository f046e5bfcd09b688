"""While a process's variables replace a relative data directory, no other process creates a group there."""

import os
import sys
from pathlib import Path

import pytest

import coord
from coord._backends.directory_users import _replacement_places, find_replacement
from support.namespaces import why_no_namespaces
from support.waiting import until

REFUSAL = "replaces that data directory through"
SERVICE = """
import coord, sys
here = coord.from_env(data_dir="shared").start(60)
print("started", flush=True)
for line in sys.stdin:
    exec(line)
    print("done", flush=True)
"""
SCRIPT = 'import coord; coord.from_env(data_dir="shared").start(60).stop()'
DJANGO = "import django; django.setup(); from coord.contrib.django import here; here.start(60); print(flush=True)"

#: Like systemd's PrivateTmp, but only for coord's directory, because the tests themselves are in /tmp.
PRIVATE_TMP = """
mkdir -p -m 700 /tmp/coord-users-0
mount -t tmpfs -o mode=700 none /tmp/coord-users-0
exec "$@"
"""


@pytest.fixture
def host(harness):
    return harness.host("a", PYTEST_CURRENT_TEST="")


def start_service(host, **variables):
    service = host.start("-c", SERVICE, **(variables or {"COORD_DATA_DIR": host.data_dir}))
    assert service.read() == "started"
    return service


def check_refused(host, service, source, *arguments, prefix=()):
    program = host.start(*(arguments or ("-c", SCRIPT)), prefix=prefix)
    program.wait(None)
    assert program.exit_code and f"process {service.pid} {REFUSAL} {source}" in program.errors
    assert not (host.directory / "shared").exists()


@pytest.mark.parametrize(
    "arguments",
    [
        ("-c", SCRIPT),
        pytest.param(
            ("-c", 'import coord, os; coord.open(data_dir=os.path.abspath("shared"))'), marks=pytest.mark.slow
        ),
        ("-m", "coord", "once", "run", "job", "key", "--create", "-d", "shared", "true"),
    ],
    ids=["from_env", "open", "command"],
)
def test_a_process_without_the_variable_is_refused(host, arguments):
    check_refused(host, start_service(host), "COORD_DATA_DIR", *arguments)


@pytest.mark.parametrize("hidden", ["service", "script", "shared memory"])
def test_a_private_directory_does_not_hide_the_service(host, hidden):
    if reason := why_no_namespaces():
        pytest.skip(reason)
    script = 'mount -t tmpfs -o ro none /dev/shm; exec "$@"' if hidden == "shared memory" else PRIVATE_TMP
    private = ("unshare", "--mount", "sh", "-ec", script, "sh")
    service = start_service(host, COORD_DATA_DIR=host.data_dir, prefix=() if hidden == "script" else private)
    check_refused(host, service, "COORD_DATA_DIR", prefix=private if hidden == "script" else ())


@pytest.mark.skipif(sys.platform == "win32", reason="platform: Windows cannot remove an open file")
def test_removed_lock_files_come_back_and_a_stop_removes_them(host):
    path = os.path.realpath(host.directory / "shared")

    def files():
        return [file for directory, prefix in _replacement_places(path) for file in Path(directory).glob(f"{prefix}*")]

    service = start_service(host)
    removed = files()
    for file in removed:
        file.unlink()
    until(lambda: len(files()) == len(removed) and find_replacement(path), "new lock files")
    service.ask("here.stop(60)")
    assert not files()


def test_a_server_replaces_the_directory_too(host):
    address = f"ipc://{host.directory}/member"
    with coord.Node("a", bind=address, registry=None):
        service = start_service(host, COORD_ENDPOINTS=address)
        check_refused(host, service, "COORD_ENDPOINTS")
        service.wait()


def test_a_file_of_settings_replaces_the_directory_too(host):
    (host.directory / "coord.toml").write_text(f"data_dir = {str(host.data_dir)!r}")
    check_refused(host, start_service(host, COORD_CONFIG="coord.toml"), "COORD_CONFIG")


def test_the_default_directory_of_django_counts_as_relative(host):
    pytest.importorskip("django")
    settings = f"BASE_DIR = {str(host.directory)!r}\nINSTALLED_APPS = ['coord.contrib.django']"
    (host.directory / "settings.py").write_text(settings)
    host.variables["DJANGO_SETTINGS_MODULE"] = "settings"
    service = host.start("-c", f"{DJANGO}; input()", COORD_DATA_DIR=host.data_dir)
    service.read()
    check_refused(host, service, "COORD_DATA_DIR", "-c", DJANGO)


def test_a_restarted_handle_protects_the_path_again(host):
    service = start_service(host)
    service.ask("here.stop(60)")
    assert find_replacement(str((host.directory / "shared").resolve())) is None
    service.ask("here.start(60)")
    check_refused(host, service, "COORD_DATA_DIR")


def test_a_killed_process_refuses_nothing(host):
    start_service(host).kill()
    host.run("-c", SCRIPT)


def test_the_same_variable_and_existing_data_pass(host):
    host.run("-c", SCRIPT)
    start_service(host)
    host.run("-c", SCRIPT)
    host.run("-c", SCRIPT, COORD_DATA_DIR=host.data_dir)


def test_a_variable_that_names_the_same_directory_replaces_nothing(host):
    start_service(host, COORD_DATA_DIR=host.directory / "shared")
    assert find_replacement(str((host.directory / "shared").resolve())) is None


def test_the_process_itself_may_use_the_path(host):
    assert start_service(host).ask('coord.open(data_dir="shared", registry=None).stop()') == "done"


@pytest.mark.parametrize("test", ["service", "script"])
def test_tests_are_exempt(host, test):
    start_service(host, COORD_DATA_DIR=host.data_dir, PYTEST_CURRENT_TEST="test" if test == "service" else "")
    host.run("-c", SCRIPT, PYTEST_CURRENT_TEST="test" if test == "script" else "")


@pytest.mark.parametrize("default", [7, "a\0b", b"shared"])
def test_a_replaced_default_may_be_invalid(directory, monkeypatch, default):
    monkeypatch.setenv("COORD_DATA_DIR", str(directory))
    assert str(directory.resolve()) in repr(coord.from_env(data_dir=default))


def test_a_second_instance_may_name_the_directory_in_its_own_variable(host):
    start_service(host)
    host.run("-c", SCRIPT, COORD_DATA_DIR=host.directory / "shared")
