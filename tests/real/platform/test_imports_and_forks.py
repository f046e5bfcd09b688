"""A forked child inherits none of the import locks of coord's threads, and a fork cannot deadlock with an import."""

import socket
from pathlib import Path

import pytest

import coord
from coord._platform import forks
from support.harness import SECRET
from support.node_group import STEADY
from support.ports import free_port
from support.slow import slow_after
from support.waiting import until

pytestmark = pytest.mark.usefixtures("new_interpreters")

PROGRAMS = Path(__file__).with_name("programs")
#: An empty search path makes zoneinfo import the package tzdata, as on an image without a time zone database.
WITHOUT_SYSTEM_ZONES = {"PYTHONTZPATH": ""}


def unguarded_imports(harness, kind, api, **variables):
    """Use each feature on a deployment, and return the imports that a fork could have interrupted."""
    if kind in ("three_hosts", "elastic"):
        variables["COORD_SECRET"] = SECRET
    host, *others = harness.deploy(kind, **variables)
    for each in host, *others:  # resolving a name needs a codec
        for name in each.variables.keys() & {"COORD_ENDPOINTS", "COORD_PEERS", "COORD_SEEDS"}:
            each.variables[name] = each.variables[name].replace("127.0.0.1", "localhost")
    for other in others:
        other.start("-c", "import coord; coord.from_env().wait()")
    store = "external" if harness.store else "embedded"
    return host.run(PROGRAMS / "first_uses.py", api, store, COORD_METRICS=free_port()).splitlines()


@pytest.mark.parametrize("kind", slow_after(4, ["one_machine", "three_hosts", "postgresql", "etcd", "elastic"]))
def test_the_first_use_of_each_feature_imports_only_while_forks_are_blocked(harness, kind):
    assert unguarded_imports(harness, kind, "sync") == []


@pytest.mark.parametrize("kind", slow_after(1, ["one_machine", "three_hosts", "postgresql", "etcd"]))
def test_the_asyncio_api_imports_only_while_forks_are_blocked(harness, kind):
    assert unguarded_imports(harness, kind, "async") == []


def test_optional_parts_import_only_while_forks_are_blocked(harness):
    pytest.importorskip("tzdata")
    files = harness.directory / "metrics"
    files.mkdir()
    variables = {"PROMETHEUS_MULTIPROC_DIR": files, "COORD_MODE": "process", **WITHOUT_SYSTEM_ZONES}
    assert unguarded_imports(harness, "one_machine", "sync", **variables) == []


@pytest.mark.parametrize("kind", ["slow", "interrupted"])
def test_a_fork_waits_for_a_slow_import_on_the_thread_of_a_hook(harness, kind):
    program = harness.deploy("one_machine")[0].start(PROGRAMS / "fork_during_import.py", kind)
    assert program.wait() == "the child has imported the module\n"
    assert "stopped waiting" not in program.errors


def test_a_fork_gives_up_on_an_import_that_waits_for_the_forking_thread(harness):
    program = harness.deploy("one_machine")[0].start(PROGRAMS / "fork_during_import.py", "deadlocked")
    assert program.wait() == "the fork has returned\n"
    assert program.errors.count("A fork has stopped waiting for an import") == 1


def test_a_fork_does_not_wait_for_a_thread_that_imports_while_it_holds_another_guard(harness):
    assert harness.host("a").run(PROGRAMS / "import_inside_guard.py") == "the thread had finished\n"


def test_a_member_that_retries_its_metrics_port_does_not_wait_for_another_import(tmp_path, caplog):
    with socket.create_server(("127.0.0.1", free_port())) as occupant:
        settings = {"metrics": occupant.getsockname()[1], "registry": None, "options": STEADY}
        with coord.from_env(data_dir=tmp_path, **settings) as here, forks.importing():
            until(lambda: "Cannot listen" in caplog.text, "several attempts to open the port")
            here.config["written"] = True


def test_an_import_before_the_first_coordinator_installs_no_hook(harness):
    """Under uWSGI, the application could still replace such a hook with its own."""
    source = "import coord; coord.FenceGuard.sqlite('tokens.db'); print(coord._platform.forks._hooks_installed)"
    assert harness.host("a").run("-c", source) == "False\n"
