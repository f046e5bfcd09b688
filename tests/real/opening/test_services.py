"""A service creates no group that its next deployment would lose, and every deployment in the manual passes."""

import re
import shlex
import sys

import pytest

from coord._platform import containers
from support.namespaces import why_no_namespaces, why_not_installed
from support.pages import PAGES, ROOT, blocks, inline, read
from support.slow import slow

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="platform: systemd and containers need Linux")

#: The variables of a process that no test has started.
PRODUCTION = dict.fromkeys(("PYTEST_CURRENT_TEST", "CI", "COORD_SINGLE_MACHINE", *containers._PLATFORMS), "")
REFUSAL = "Cannot create a service's group"
DATA_REFUSAL = "Cannot open a service's group"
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
exec setsid $CTTY chroot "$0" sh -c 'cd /app && exec "$@"' sh "$@"
"""
#: Like `docker run --tty`, runs a command in a new session with a terminal. The keys in TYPED wait there.
WITH_TERMINAL = """
import os, pty, subprocess, sys
keyboard, terminal = pty.openpty()
os.write(keyboard, os.environ.get("TYPED", "").encode())
sys.exit(subprocess.call(sys.argv[1:], stdin=terminal))
"""
#: Prints the outcome of a start, for inits and shells that do not pass on an exit code.
REPORT = """
import coord
try:
    coord.from_env(data_dir="shared").start(60).stop()
    print("started", flush=True)
except coord.ConfigurationError as error:
    print(error, flush=True)
"""
#: Runs the rest of the command as the only service of a supervisor.
SUPERVISE = """
mkdir -p services/app
printf '#!/bin/sh\\ncd /app\\nexec "$PYTHON" -c "$CODE"' > services/app/run
chmod +x services/app/run
PYTHON=$1 CODE=$3 exec $0 services
"""
#: Runs the rest of the command twice. The first run creates the data, as a developer does before `COPY . .`.
WITH_DATA = ("sh", "-ec", 'COORD_SINGLE_MACHINE=1 "$@"; exec "$@"', "sh")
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
#: The unit of the deployment guide takes its variables from a script, and has its own test.
OWN_VARIABLES = [unit for unit in UNITS if "/shop-run " not in unit]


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

    def start(code, mount="", prefix=(), tty=False, **variables):
        if mount and containers._mount_of(str(volume)).kind in containers._EPHEMERAL_TYPES:
            pytest.skip("platform: /tmp is not on a disk, so it cannot provide a volume")
        container = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-ec", DOCKER, str(root), *prefix)
        if tty:
            container = (sys.executable, "-c", WITH_TERMINAL, *container)
        variables |= {"MOUNT": mount, "VOLUME": volume, "CTTY": "--ctty" if tty else ""}
        return host.start("-c", code, prefix=container, **variables)

    return start


def require(program):
    if reason := why_not_installed(program):
        pytest.skip(reason)


def refusal(program, failure=REFUSAL):
    program.wait(1)
    assert failure in program.errors and WARNING not in program.errors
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


@pytest.mark.parametrize("kind", ["docker exec", "prompt", "CI", "test"])
def test_a_containers_other_processes_only_warn(docker, kind):
    options = {"docker exec": {"prefix": DETACHED}, "CI": {"CI": "true"}, "test": {"PYTEST_CURRENT_TEST": "test"}}
    if kind == "prompt":
        program = docker("", prefix=("sh", "-c", 'exec "$1" -q', "sh"), tty=True, TYPED=f"{START}; exit()\n")
    else:
        program = docker(START, **options[kind])
    program.wait()
    assert program.errors.count(WARNING) == 1


@pytest.mark.parametrize("prefix", [(), ("dumb-init", *CHILD)], ids=["alone", "worker under dumb-init"])
def test_a_terminal_does_not_exempt_a_containers_command(docker, prefix):
    if prefix:
        require("dumb-init")
    assert "main command" in refusal(docker(START, prefix=prefix, tty=True))


def test_a_script_that_ignores_the_stop_signal_is_not_an_interactive_shell(docker):
    assert "main command" in refusal(docker(START, prefix=("sh", "-c", 'trap "" TSTP; "$@"; exit $?', "sh")))


@pytest.mark.parametrize("supervisor", ["s6-svscan", "runsvdir -P"])
def test_a_supervised_service_needs_a_volume(docker, supervisor):
    require(supervisor.split()[0])
    assert (
        REFUSAL in docker(f"{REPORT}import signal; signal.pause()", prefix=("sh", "-ec", SUPERVISE, supervisor)).read()
    )


def test_under_an_init_other_sessions_start(docker):
    """The first program has an init of its own, as in `docker exec NAME dumb-init ...`. The init adopts the second."""
    require("dumb-init")
    script = 'setsid --fork --wait dumb-init "$@"; setsid --fork "$@" | cat'
    assert docker(REPORT, prefix=("dumb-init", "sh", "-c", script, "sh")).wait() == "started\n" * 2


@pytest.mark.parametrize("shell", ["sh", "dumb-init bash --norc +o history"])
def test_commands_that_are_typed_in_the_containers_shell_start(docker, shell):
    require(shell.split()[0])
    typed = '"$@"\n"$@" < /dev/null\necho $("$@")\nexit\n'
    assert docker(REPORT, prefix=(*shell.split(), "-is"), tty=True, TYPED=typed).wait() == "started\n" * 3


@pytest.mark.parametrize("variables", [{}, {"COORD_BIND": "ipc:///app/member", "COORD_NAME": "a"}], ids=["", "bind"])
def test_a_containers_command_refuses_existing_data_outside_a_volume(docker, variables):
    program = docker(COUNT, prefix=WITH_DATA, **variables)
    error = refusal(program, DATA_REFUSAL)
    assert re.search("not on a volume.*To keep the existing data.*COORD_SINGLE_MACHINE=1 opens the data where", error)
    assert program.output == "1\n"


def test_existing_data_opens_on_one_machine_and_for_docker_exec(docker):
    """Django's DEBUG makes a service of every process in the project, and so also of the one under `docker exec`."""
    pytest.importorskip("django")
    script = 'for _ in 1 2; do COORD_SINGLE_MACHINE=1 "$@"; done; setsid --fork --wait "$@"'
    code = f"from django.conf import settings; settings.configure(DEBUG=False)\n{COUNT}"
    assert docker(code, prefix=("sh", "-ec", script, "sh")).wait() == "1\n2\n3\n"


@pytest.mark.parametrize("mode", [*slow("thread"), "process"])
def test_a_takeover_in_a_container_is_not_refused(docker, mode):
    code = f"""
import coord, os
first, second = (coord.open(data_dir="shared", mode={mode!r}, registry=None) for _ in range(2))
del os.environ["COORD_SINGLE_MACHINE"]
first.stop()
second.config.put("key", 1, timeout=60)
"""
    docker(code, COORD_SINGLE_MACHINE=1).wait()


def test_a_throwaway_group_passes_in_a_container_and_a_fixed_path_does_not(docker):
    code = """
import coord, os, tempfile
os.mkdir("/state/tmp-coord", 0o700)
os.mkdir("/state/tmpdatabase")
os.mkdir("/app/application", 0o700)
made = [tempfile.mkdtemp(), tempfile.mkdtemp(prefix="demo-") + "/data", tempfile.mkdtemp(dir="/app")]
for path in (*made, made[0], "/state/tmp12345678", "/state/tmp-coord", "/state/tmpdatabase", "/app/application"):
    try:
        coord.open(data_dir=path, registry=None).stop()
        print("started")
    except coord.ConfigurationError:
        print("refused")
"""
    assert docker(code, TMPDIR="/state").wait().split() == ["started"] * 4 + ["refused"] * 4


def test_a_private_directory_with_an_ordinary_name_is_not_a_throwaway(docker):
    """Each path is tried before it exists, when it is empty, and when it has data. coord gives it the mode 0700 too."""
    code = """
import contextlib, coord, os
def try_open(path):
    with contextlib.suppress(coord.ConfigurationError):
        coord.open(data_dir=path, registry=None).stop()
        print(path)
for path in ("coordination", "myapp_data/coord", "coord-application-data"):
    try_open(f"/state/{path}")
    os.mkdir(f"/state/{path.split('/')[0]}", 0o700)
    try_open(f"/state/{path}")
    os.environ["COORD_SINGLE_MACHINE"] = "1"
    coord.open(data_dir=f"/state/{path}", registry=None).stop()
    del os.environ["COORD_SINGLE_MACHINE"]
    try_open(f"/state/{path}")
"""
    assert docker(code, TMPDIR="/state").wait() == ""


def test_containers_that_share_their_shared_memory_do_not_share_a_path(docker):
    """As with `--ipc=host`, both containers have this machine's /dev/shm."""
    first = docker(
        f"{START.removesuffix('.stop()')}; print(flush=True); input()", mount="/state", COORD_DATA_DIR="/state"
    )
    first.read()
    # Another PID 1 would take the first container's lock file for its own.
    docker(START, prefix=CHILD, COORD_SINGLE_MACHINE=1).wait()


def test_a_link_does_not_replace_a_volume(docker):
    assert "not on a volume" in refusal(docker(f"import os; os.symlink('/state', 'shared'); {START}"))


def test_a_unit_may_link_a_relative_path_out_of_its_release(host, run):
    (host.directory / "state").mkdir()
    for number in (1, 2):
        release = host.directory / "releases" / str(number)
        release.mkdir(parents=True)
        (release / "var").symlink_to(host.directory / "state")
        code = f"import os; os.chdir({str(release)!r})\n{COUNT.replace('shared', 'var/coord')}"
        assert run(code, prefix=UNIT).wait() == f"{number}\n"


@pytest.mark.parametrize("path", ["linked", "../shared"])
def test_a_link_within_the_release_or_a_parent_without_a_link_is_refused(host, run, path):
    (host.directory / "release/var").mkdir(parents=True)
    (host.directory / "release/linked").symlink_to("var")
    code = f"import os; os.chdir('release'); {START.replace('shared', path)}"
    assert "is relative" in refusal(run(code, prefix=UNIT))


def test_django_may_link_its_default_directory_but_a_linked_release_does_not_count(host, run):
    for name in ("release", "state"):
        (host.directory / name).mkdir()
    (host.directory / "current").symlink_to("release")
    write_settings(host, "DEBUG = False\nBASE_DIR += '/current'")
    assert "Django's default data directory" in refusal(run(DJANGO))
    (host.directory / "release/coord-data").symlink_to(host.directory / "state")
    run(DJANGO).wait()
    assert any((host.directory / "state").iterdir())


@pytest.mark.parametrize(
    ("code", "setting"),
    [
        (START, "COORD_DATA_DIR"),
        *slow(('import coord; coord.open(data_dir="shared")', "data_dir")),
        ('import coord; coord.Node(data_dir="shared").start()', "data_dir"),
        *slow(
            ('import coord; coord.Node(data_dir="shared", mode="process").start()', "data_dir"),
            ('import asyncio, coord.aio; asyncio.run(coord.aio.from_env(data_dir="shared").start())', "COORD_DATA_DIR"),
        ),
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
    name, _, path = inline("deployment", "export COORD_DATA_DIR=").removeprefix("export ").partition("=")
    assert path.startswith("/")
    run(DJANGO, prefix=UNIT, **{name: f"{host.directory}{path}"}).wait()


@pytest.mark.parametrize("unit", OWN_VARIABLES, ids=range(len(OWN_VARIABLES)))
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
