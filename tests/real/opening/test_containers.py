"""A single member refuses to start on a platform that scales containers, and warns in other containers."""

import asyncio
import os

import pytest

import coord
import coord.aio
from coord._platform import containers
from coord._process import frameworks, service
from support.name_server import without_dns
from support.namespaces import why_no_namespaces
from support.pages import ROOT, blocks
from support.waiting import MAX_WAIT, until

WARNING = "every job runs once per replica"
REFUSAL = "Cannot start a group of one machine on Heroku"
#: The variables of a process that no test has started.
SERVICE = {"PYTEST_CURRENT_TEST": "", "CI": ""}
APPLICATION = 'import coord; here = coord.from_env(data_dir="data"); print("imported")'
#: Runs a command under a new root that has Docker's marker. The root is in memory and is not a volume.
DOCKER = """
mount -t tmpfs none "$0"
for path in /*; do
    if [ -L "$path" ]; then cp -P "$path" "$0"
    elif [ -d "$path" ]; then mkdir "$0$path"; mount --rbind "$path" "$0$path"
    fi
done
touch "$0/.dockerenv"
mkdir "$0/readme-app"
cp app.py "$0/readme-app"
ip link set lo up
exec chroot "$0" sh -c 'cd /readme-app && exec "$@"' sh "$@"
"""


@pytest.fixture(autouse=True)
def on_heroku(monkeypatch):
    """Heroku has no volumes, so the result does not depend on this machine's mounts."""
    monkeypatch.delenv("COORD_SINGLE_MACHINE")
    for name in ("CI", *containers._PLATFORMS):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("DYNO", "web.1")


@pytest.fixture
def in_service(monkeypatch):
    monkeypatch.setattr(frameworks, "is_under_test", lambda: False)
    monkeypatch.setattr(frameworks, "is_interactive", lambda: False)
    monkeypatch.setattr(service, "evidence", lambda: "")  # pytest may be a container's main command


@pytest.mark.parametrize(("variable", "warnings"), [("", 1), ("0", 1), ("1", 0)])
def test_a_test_warns_once_unless_it_is_silenced(directory, monkeypatch, caplog, variable, warnings):
    monkeypatch.setenv("COORD_SINGLE_MACHINE", variable)
    with coord.open(data_dir=directory, registry=None) as here:
        here.stop()
        here.start()
        assert caplog.text.count(WARNING) == warnings


@pytest.mark.parametrize(
    "start",
    [
        lambda path: coord.from_env(data_dir=path).lock("x").acquire(),
        lambda path: coord.open(data_dir=path),
        lambda path: coord.open("a", data_dir=path, peers={"a": f"ipc://{path}.sock"}),
        lambda path: coord.Node(data_dir=path).start(),
        lambda path: coord.Node(data_dir=path, mode="process").start(),
        lambda path: asyncio.run(coord.aio.from_env(data_dir=path).start()),
        lambda path: asyncio.run(coord.aio.Node(data_dir=path).start()),
    ],
)
def test_every_entry_point_refuses(directory, in_service, start):
    with pytest.raises(coord.ConfigurationError, match=f"{REFUSAL}.*COORD_SINGLE_MACHINE=1"):
        start(directory / "data")
    assert not os.listdir(directory)


def test_a_volume_does_not_help(directory, in_service, monkeypatch):
    monkeypatch.setattr(containers, "ephemeral_platform", lambda directory: "")
    with pytest.raises(coord.ConfigurationError, match=REFUSAL):
        coord.open(data_dir=directory)


def test_each_start_is_checked_but_a_takeover_is_not(directory, in_service, monkeypatch):
    monkeypatch.setenv("COORD_SINGLE_MACHINE", "1")
    with (
        coord.open(data_dir=directory, registry=None) as first,
        coord.open(data_dir=directory, registry=None) as second,
    ):
        monkeypatch.delenv("COORD_SINGLE_MACHINE")
        first.stop()
        second.config.put("key", 1, timeout=MAX_WAIT)
        with pytest.raises(coord.ConfigurationError, match=REFUSAL):
            first.start()


@pytest.mark.parametrize("create", [coord.Node, coord.from_env])
def test_a_member_that_has_gained_a_peer_is_not_alone(directory, in_service, monkeypatch, create):
    settings = {"name": "a", "bind": f"ipc://{directory}/a", "data_dir": directory / "data", "registry": None}
    monkeypatch.setenv("CI", "1")
    create(**settings).start().stop()
    monkeypatch.setenv("CI", "false")
    with pytest.raises(coord.ConfigurationError, match=REFUSAL):
        create(**settings).start()
    monkeypatch.setenv("CI", "1")
    with create(**settings) as here:
        here.cluster.add("b", f"ipc://{directory}/b", learner=True, timeout=MAX_WAIT)
    monkeypatch.delenv("CI")
    create(**settings).start().stop()


def test_a_member_without_a_directory_starts(in_service):
    coord.Node(registry=None).start().stop()


@pytest.mark.parametrize("command", [["node", "-d", "data"], ["worker", "app:here"]], ids=["node", "worker"])
def test_the_commands_of_a_service_refuse(harness, command):
    host = harness.host("a", **SERVICE)
    (host.directory / "app.py").write_text(APPLICATION)
    program = host.start("-m", "coord", *command)
    assert program.wait(2) == ("imported\n" if "worker" in command else "")
    assert REFUSAL in program.errors


@pytest.mark.parametrize("kind", ["terminal", "notebook", "unittest", "child of a test", "command"])
def test_other_programs_only_warn(harness, kind):
    start = f"{APPLICATION}; here.start().stop()"
    notebook = "import sys, types; sys.modules['IPython'] = types.SimpleNamespace(get_ipython=object)"
    arguments = {
        "terminal": ["-c", f"import os, pty; os.dup2(pty.openpty()[1], 0); {start}"],
        "notebook": ["-c", f"{notebook}; {start}"],
        "unittest": ["-c", f"import unittest\nclass Test(unittest.TestCase): pass\n{start}"],
        "child of a test": ["-c", start],
        "command": ["-m", "coord", "once", "run", "job", "key", "--create", "-d", "data", "true"],
    }
    program = harness.host("a").start(*arguments[kind], **({} if kind == "child of a test" else SERVICE))
    program.wait()
    assert program.errors.count(WARNING) == 1


def test_the_readmes_example_runs_in_a_docker_container_without_a_volume(harness, monkeypatch):
    if reason := why_no_namespaces():
        pytest.skip(reason)
    monkeypatch.delenv("DYNO")
    pytest.importorskip("flask")
    pytest.importorskip("gunicorn")
    host = harness.host("a", XDG_RUNTIME_DIR="/readme-app", **SERVICE)
    root = host.directory / "root"
    (host.directory / "app.py").write_text(blocks((ROOT / "README.md").read_text(encoding="utf-8"))[0])
    root.mkdir()
    container = ("unshare", "--mount", "--net", "sh", "-ec", DOCKER, str(root))
    program = host.start("-m", "gunicorn", "app:app", "--workers", "3", prefix=container)
    until(lambda: not program.is_running or "polls for orders" in program.output, "the leader's loop")
    assert program.is_running
    assert "on Docker, and data_dir /readme-app/shared is not a persistent volume" in program.errors


def test_a_group_with_seeds_does_not_warn(directory, in_service, caplog):
    address = f"ipc://{directory}/member"
    with coord.open("a", data_dir=directory / "data", bind=address, seeds=[address], voters=3, registry=None) as here:
        here.config.put("key", 1, timeout=60)
        here.stop()
        here.start()
        assert "persistent volume" not in caplog.text and WARNING not in caplog.text


@pytest.mark.parametrize(("is_local", "variable", "warnings"), [(False, "", 1), (False, "1", 0), (True, "", 0)])
def test_a_fixed_member_warns_unless_its_group_is_local(directory, monkeypatch, caplog, is_local, variable, warnings):
    monkeypatch.setenv("COORD_SINGLE_MACHINE", variable)
    without_dns(monkeypatch)
    peers = {name: f"ipc://{directory}/{name}" if is_local else f"tcp://{name}.test:7400" for name in "bc"}
    peers["a"] = f"ipc://{directory}/a"
    node = coord.Node("a", bind=peers["a"], peers=peers, data_dir=directory / "data", registry=None)
    node.start()
    node.stop(0)
    assert caplog.text.count("is not a persistent volume on Heroku") == warnings
