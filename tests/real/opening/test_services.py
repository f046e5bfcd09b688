"""A service creates no group that its next deployment would lose, and every deployment in the manual passes."""

import re
import shlex
import sys

import pytest

from coord._platform import containers
from support.namespaces import why_no_namespaces
from support.pages import PAGES, ROOT, blocks, inline, read

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="platform: systemd and containers need Linux")

#: The variables of a process that no test has started.
PRODUCTION = dict.fromkeys(("PYTEST_CURRENT_TEST", "CI", "COORD_SINGLE_MACHINE", *containers._PLATFORMS), "")
REFUSAL = "Cannot create a service's group"
WARNING = "every job runs once per replica"
#: The tests themselves may run in a container.
NO_CONTAINER = "import coord._platform.containers; coord._platform.containers._MARKERS = {}"
START = 'import coord; coord.from_env(data_dir="shared").start(60).stop()'
COUNT = """
import coord
with coord.from_env(data_dir="shared") as here:
    print(here.config.update("starts", lambda count: count + 1, default=0, timeout=60))
"""
TERMINAL = "import os, pty; os.dup2(pty.openpty()[1], 0)"
#: Every program starts in a new session. Like systemd, this then names the session's leader as the main process.
UNIT = ("sh", "-c", 'unset MANAGERPID; SYSTEMD_EXEC_PID=$$ exec "$@"', "sh")
#: Runs the rest of the command as a child in the same session, and in a new session.
CHILD, DETACHED = ("sh", "-c", '"$@"; exit $?', "sh"), ("setsid", "--fork", "--wait")
#: Runs a command as PID 1, under a new root that is in memory and has Docker's marker. VOLUME is mounted at MOUNT.
DOCKER = """
mount -t tmpfs none "$0"
for path in /*; do
    case "$path" in /app|/state|/proc) continue; esac
    if [ -L "$path" ]; then cp -P "$path" "$0"
    elif [ -d "$path" ]; then mkdir "$0$path"; mount --rbind "$path" "$0$path"
    fi
done
touch "$0/.dockerenv"
mkdir -p -m 700 "$0/app" "$0/state" "$0/proc" "$0/tmp/coord-users-0"
mount -t proc proc "$0/proc"
mount -t tmpfs -o mode=700 none "$0/tmp/coord-users-0"  # the containers of other tests use the same paths
if [ "$MOUNT" ]; then mount --bind "$VOLUME" "$0$MOUNT"; fi
exec setsid chroot "$0" sh -c 'cd /app && exec "$@"' sh "$@"
"""
DJANGO = """
import django, os
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()
from coord.contrib.django import here
here.start(60).stop()
"""
TEXTS = [
    path.read_text(encoding="utf-8") for path in (*PAGES.values(), ROOT / "README.md", ROOT / "examples/README.md")
]
UNITS = [block for text in TEXTS for block in blocks(text, r"\w*") if "[Service]" in block]


@pytest.fixture
def host(harness):
    return harness.host("a", **PRODUCTION)


@pytest.fixture
def run(host):
    """Return a function that starts code outside a container."""
    return lambda code, **options: host.start("-c", f"{NO_CONTAINER}\n{code}", **options)


@pytest.fixture
def docker(host):
    """Return a function that starts code as the main command of a new container."""
    if reason := why_no_namespaces():
        pytest.skip(reason)
    root, volume = host.directory / "root", host.directory / "volume"
    root.mkdir()
    volume.mkdir()

    def start(code, mount="", prefix=(), **variables):
        if mount and containers._mount_of(str(volume)).kind in containers._EPHEMERAL_TYPES:
            pytest.skip("platform: /tmp is not on a disk, so it cannot provide a volume")
        container = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-ec", DOCKER, str(root), *prefix)
        return host.start("-c", code, prefix=container, MOUNT=mount, VOLUME=volume, **variables)

    return start


def refusal(program):
    program.wait(1)
    assert REFUSAL in program.errors and WARNING not in program.errors
    return program.errors.splitlines()[-1]


def write_settings(host, lines):
    pytest.importorskip("django")
    common = f"BASE_DIR = {str(host.directory)!r}\nINSTALLED_APPS = ['coord.contrib.django']"
    (host.directory / "settings.py").write_text(f"{common}\n{lines}")


@pytest.mark.parametrize(
    ("prefix", "variables"), [((), {}), ((), {"COORD_DATA_DIR": "/state/coord"}), (CHILD, {})], ids=str
)
def test_a_containers_main_command_needs_a_volume(docker, prefix, variables):
    error = refusal(docker(START, prefix=prefix, **variables))
    assert re.search("not on a volume of this Docker container.*main command.*COORD_DATA_DIR", error)


def test_a_volume_elsewhere_does_not_help(docker):
    assert "'/app/shared'" in refusal(docker(START, mount="/state"))


def test_a_relative_path_on_a_volume_passes(docker):
    assert [docker(COUNT, mount="/app").wait() for _ in range(2)] == ["1\n", "2\n"]


def test_a_container_may_declare_one_machine(docker):
    program = docker(START, COORD_SINGLE_MACHINE=1)
    program.wait()
    assert WARNING not in program.errors


@pytest.mark.parametrize("kind", ["docker exec", "terminal", "CI", "test"])
def test_a_containers_other_processes_only_warn(docker, kind):
    options = {"docker exec": {"prefix": DETACHED}, "CI": {"CI": "true"}, "test": {"PYTEST_CURRENT_TEST": "test"}}
    program = docker(f"{TERMINAL}; {START}" if kind == "terminal" else START, **options.get(kind, {}))
    program.wait()
    assert program.errors.count(WARNING) == 1


def test_existing_data_outside_a_volume_only_warns(docker):
    twice = ("sh", "-ec", 'COORD_SINGLE_MACHINE=1 "$@"; exec "$@"', "sh")
    program = docker(COUNT, prefix=twice)
    assert program.wait() == "1\n2\n"
    assert program.errors.count(WARNING) == 1


@pytest.mark.parametrize(
    ("code", "setting"),
    [
        (START, "COORD_DATA_DIR"),
        ('import coord; coord.open(data_dir="shared")', "data_dir"),
        ('import coord; coord.Node(data_dir="shared").start()', "data_dir"),
        ('import coord; coord.Node(data_dir="shared", mode="process").start()', "data_dir"),
        ('import asyncio, coord.aio; asyncio.run(coord.aio.from_env(data_dir="shared").start())', "COORD_DATA_DIR"),
    ],
)
def test_a_unit_refuses_a_relative_path(host, run, code, setting):
    error = refusal(run(code, prefix=UNIT))
    assert re.search(f"'shared' is relative.*systemd unit. Set {setting} to an absolute path", error)
    assert not (host.directory / "shared").exists()


def test_a_units_workers_refuse_even_on_a_single_machine(run):
    assert "is relative" in refusal(run(START, prefix=(*UNIT, *CHILD), COORD_SINGLE_MACHINE=1))


def test_of_the_commands_only_a_server_refuses(run):
    main = "import sys; from coord.cli.main import main; sys.exit(main({!r}.split()))".format
    node = run(main("node -d shared"), prefix=UNIT)
    node.wait(2)
    assert REFUSAL in node.errors
    assert run(main("once run job key --create -d shared echo done"), prefix=UNIT).wait() == "done\n"


@pytest.mark.parametrize(
    "prefix", [(*UNIT, *DETACHED), (*UNIT, "env", "MANAGERPID=900"), ()], ids=["own", "user", "no"]
)
def test_another_session_or_a_user_unit_is_not_a_service_and_its_data_passes(run, prefix):
    assert run(COUNT, prefix=prefix).wait() == "1\n"
    assert run(COUNT, prefix=UNIT).wait() == "2\n"


def test_django_refuses_its_default_directory_in_production(host, run):
    write_settings(host, "DEBUG = False")
    assert re.search("Django's default data directory.*DEBUG is false. Set COORD_DATA_DIR", refusal(run(DJANGO)))
    assert not (host.directory / "coord-data").exists()
    run(f"{TERMINAL}\n{DJANGO}").wait()
    run(DJANGO).wait()  # the data exists now


def test_django_refuses_its_default_directory_in_a_unit(host, run):
    write_settings(host, "DEBUG = True")
    assert "Django's default data directory" in refusal(run(DJANGO, prefix=UNIT))


def test_django_refuses_a_relative_path_without_the_plugin(host, run):
    write_settings(host, "DEBUG = False")
    code = f"from django.conf import settings; settings.DEBUG\n{START}"
    assert "is relative" in refusal(run(code, DJANGO_SETTINGS_MODULE="settings"))


@pytest.mark.parametrize("lines", ["", "DEBUG = True", "DEBUG = False\nCOORD = {'data_dir': BASE_DIR + '/coord-data'}"])
def test_django_starts_in_development_or_with_a_chosen_directory(host, run, lines):
    write_settings(host, lines)
    run(DJANGO).wait()
    assert (host.directory / "coord-data").is_dir()


def test_django_starts_with_the_setting_of_the_deployment_guide(host, run):
    write_settings(host, "DEBUG = False")
    name, _, path = inline("deployment", "COORD_DATA_DIR=").partition("=")
    assert path.startswith("/")
    run(DJANGO, prefix=UNIT, **{name: f"{host.directory}{path}"}).wait()


@pytest.mark.parametrize("unit", UNITS, ids=range(len(UNITS)))
def test_every_unit_of_the_manual_creates_its_group(host, run, unit):
    """A unit's peers are left out, because a reader may omit them too."""
    assignments = shlex.split(" ".join(re.findall(r"^Environment=(.*)", unit, re.MULTILINE)))
    path = dict(assignment.split("=", 1) for assignment in assignments)["COORD_DATA_DIR"]
    assert f"\nStateDirectory={path.removeprefix('/var/lib/')}\n" in unit and path.startswith("/")
    run(START, prefix=UNIT, COORD_DATA_DIR=f"{host.directory}{path}").wait()


def test_the_image_of_the_deployment_guide_keeps_its_data_on_the_volume(docker):
    (dockerfile,) = blocks(read("deployment"), "dockerfile")
    variables = dict(re.findall(r"^ENV (\w+)=(\S+)", dockerfile, re.MULTILINE))
    mount = inline("deployment", "docker run --volume").split()[3].partition(":")[2]
    assert [docker(COUNT, mount=mount, **variables).wait() for _ in range(2)] == ["1\n", "2\n"]
    # That instruction would give each container an anonymous volume, which passes the check and is not shared.
    assert "VOLUME" not in dockerfile


def test_every_other_container_of_the_manual_has_peers_or_seeds():
    files = [path.read_text(encoding="utf-8") for path in (ROOT / "examples").rglob("*.y*ml")]
    documents = [*files, *(block for text in TEXTS for block in blocks(text, "yaml"))]
    manifests = [document for document in documents if re.search(r"^\s*(- )?(image|build):", document, re.MULTILINE)]
    assert manifests and all(re.search("COORD_(PEERS|SEEDS|ENDPOINTS)", manifest) for manifest in manifests)
    assert sum(len(blocks(text, "dockerfile")) for text in TEXTS) == 1 and len(UNITS) >= 3
