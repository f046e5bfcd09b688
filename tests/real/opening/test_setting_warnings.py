"""Settings that would accidentally give a machine its own group prevent its start, and no message has their values."""

import asyncio
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

import coord
import coord.aio
from coord._entry_points.environment import command_variables
from coord._platform import containers
from coord._process import frameworks, service
from coord.cli.main import main
from support.waiting import until

URL = "postgres://app:hunter2@127.0.0.1:1/one"


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch, directory):
    monkeypatch.chdir(directory)
    for name in [name for name in os.environ if name.startswith("COORD_")]:
        monkeypatch.delenv(name)
    monkeypatch.setattr(containers, "_PLATFORMS", {})  # the tests themselves may run on one


@pytest.fixture
def in_production(monkeypatch):
    monkeypatch.setattr(frameworks, "is_under_test", lambda: False)
    monkeypatch.setattr(service, "evidence", lambda: "")  # pytest may be a container's main command


def set_variables(monkeypatch, variables):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)


def assert_refused(start, expected):
    with pytest.raises(coord.ConfigurationError, match=expected) as refusal:
        start()
    assert "hunter2" not in str(refusal.value)
    assert not os.listdir(), "the refused start has left files"


@pytest.mark.parametrize(
    ("variables", "arguments", "expected"),
    [
        ({"COORD_ENDPOINTS": ""}, {}, "COORD_ENDPOINTS is empty"),
        ({"COORD_SEEDS": '""'}, {}, "COORD_SEEDS is empty"),
        ({"COORD_PEERS": " "}, {}, "COORD_PEERS is empty"),
        ({}, {"endpoints": []}, "endpoints= is empty"),
        ({"COORD_DATA_DIR": "e"}, {"endpoints": URL}, "because COORD_DATA_DIR"),
        ({"COORD_ENDPOINT": URL}, {}, "Rename COORD_ENDPOINT to COORD_ENDPOINTS"),
        ({"COORD_CONNECTION": URL}, {}, "COORD_CONNECTION has no effect"),
        ({"COORD_HOSTS": "a,b"}, {}, "COORD_HOSTS has no effect"),
        ({"COORD_METRICS_HOST": "127.0.0.1"}, {}, "COORD_METRICS_HOST has another purpose, remove or rename it"),
        ({"DJANGO_COORD_ENDPOINTS": URL}, {}, "DJANGO_COORD_ENDPOINTS has no effect"),
    ],
)
def test_a_mistake_prevents_the_start_unless_one_machine_is_intended(
    monkeypatch, in_production, variables, arguments, expected
):
    set_variables(monkeypatch, variables)
    here = coord.from_env(data_dir="d", registry=None, **arguments)
    assert_refused(here.start, expected)
    assert_refused(here.lock("x").acquire, expected)
    monkeypatch.setenv("COORD_SINGLE_MACHINE", "1")
    here.start().stop()


def test_a_test_only_warns(monkeypatch, caplog):
    set_variables(monkeypatch, {"COORD_ENDPOINTS": "", "COORD_GROUP": "${APP}"})
    with coord.from_env(data_dir="d", registry=None):
        assert "COORD_ENDPOINTS is empty" in caplog.text


def test_other_variables_do_not_prevent_the_start(monkeypatch, in_production):
    others = {"COORD_SYSTEM": "WGS84", "COORD_DB_SERVICE_HOST": "db", "DATABASE_URL": URL, "COORD_NAME": ""}
    set_variables(monkeypatch, others | {"COORD_METRIC": "9464"})
    coord.from_env(data_dir="d", registry=None).start().stop()


def test_a_variable_that_the_application_passes_is_not_a_mistake(monkeypatch, in_production, directory):
    set_variables(monkeypatch, {"COORD_NODE": "web1", "COORD_CLUSTER": "shop", "COORD_STORE": f"{directory}/d"})
    coord.from_env(data_dir=Path(directory, "d"), name="web1", group="shop", registry=None).start().stop()


def test_a_machine_with_seeds_starts_despite_an_empty_variable(monkeypatch, in_production, directory):
    address = f"ipc://{directory}/a"
    set_variables(monkeypatch, {"COORD_ENDPOINTS": "", "COORD_SEEDS": address, "COORD_GROUP": "${APP}"})
    coord.from_env(data_dir="d", name="a", bind=address, registry=None).start().stop()


@pytest.mark.parametrize(
    ("variables", "arguments", "expected"),
    [
        ({"COORD_DATA_DIR": "e  # writable"}, {}, "COORD_DATA_DIR seems to end with a # comment"),
        ({"COORD_ENDPOINTS": f"{URL}_$STAGE"}, {}, "COORD_ENDPOINTS seems to contain an unexpanded"),
        ({}, {"group": "${APP}"}, "group= seems to contain an unexpanded"),
        ({"COORD_ENDPOINTS": ""}, {}, None),
        ({"COORD_SEEDS": "", "COORD_DATABASE_URL": URL}, {"endpoints": URL}, None),
        ({"COORD_ENDPOINTS": URL.replace("2@", "2$AB#c@"), "COORD_DATA_DIR": "e"}, {"endpoints": URL}, None),
        ({"COORD_SYSTEM": "WGS84", "COORD_DB_SERVICE_HOST": "db", "DATABASE_URL": URL, "COORD_NAME": ""}, {}, None),
    ],
)
def test_the_import_only_warns_about_shell_syntax(monkeypatch, in_production, caplog, variables, arguments, expected):
    set_variables(monkeypatch, variables)
    coord.from_env(data_dir="d", **arguments)
    assert len(caplog.messages) == (1 if expected else 0)
    assert all(expected in message and "hunter2" not in message for message in caplog.messages)


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("COORD_GROUP", "${APP}", "name seems to contain an unexpanded"),
        ("COORD_GROUP", "shop # production", "name seems to end with a # comment"),
        ("COORD_DATA_DIR", "$STATE/coord", "data directory seems to contain an unexpanded"),
        ("COORD_DATA_DIR", "e  # writable", "data directory seems to end with a # comment"),
    ],
)
def test_shell_syntax_is_refused_only_in_a_new_group(monkeypatch, in_production, name, value, expected):
    set_variables(monkeypatch, {name: value, "COORD_SINGLE_MACHINE": "1"})
    here = coord.from_env(data_dir="d", registry=None)
    assert_refused(here.start, expected)
    coord.open(data_dir=os.environ.get("COORD_DATA_DIR", "d"), group=here.group, registry=None).stop()
    here.start().stop()


def test_an_existing_directory_may_have_any_name(in_production):
    os.mkdir("build #12")
    coord.from_env(data_dir=os.path.abspath("build #12/d"), registry=None).start().stop()


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("COORD_ENDPOINTS", "$DATABASE_URL", "unexpanded"),
        ("COORD_SECRET", "$(SECRET)", "unexpanded"),
        ("COORD_EXPECT", "1  # the first", "comment"),
    ],
)
def test_an_error_explains_shell_syntax(monkeypatch, name, value, expected):
    monkeypatch.setenv(name, value)
    with pytest.raises(coord.ConfigurationError, match=f"{name} seems .* {expected}"):
        coord.from_env(data_dir="d")


def test_a_variable_that_is_set_before_the_start_prevents_it(monkeypatch, in_production):
    here = coord.from_env(data_dir="d", registry=None)
    monkeypatch.setenv("COORD_ENDPOINTS", URL)
    assert_refused(here.start, "already read the environment when the application set COORD_ENDPOINTS")
    assert_refused(here.start, "above the call of from_env.*, in the module that makes that call")


@pytest.mark.parametrize(
    ("early", "late", "expected"),
    [
        ({"COORD_DATA_DIR": ""}, {}, "COORD_DATA_DIR is empty"),
        ({"COORD_DATADIR": "e"}, {}, "Rename COORD_DATADIR to COORD_DATA_DIR"),
        ({}, {"COORD_DATA_DIR": "e"}, "when the application set COORD_DATA_DIR"),
    ],
)
def test_an_ignored_data_directory_is_refused_only_in_a_new_group(monkeypatch, in_production, early, late, expected):
    set_variables(monkeypatch, early)
    here = coord.from_env(data_dir="d", registry=None)
    set_variables(monkeypatch, late)
    assert_refused(here.start, expected)
    coord.open(data_dir="d", registry=None).stop()
    here.start().stop()


@pytest.mark.parametrize("name", ["COORD_DATA_DIR", "COORD_DATADIR"])
def test_an_ignored_variable_may_name_the_directory_in_use(monkeypatch, in_production, name):
    here = coord.from_env(data_dir="d", registry=None)
    monkeypatch.setenv(name, "./d")
    here.start().stop()


def test_other_late_variables_only_warn(monkeypatch, in_production, caplog):
    here = coord.from_env(data_dir="d", registry=None)
    set_variables(monkeypatch, {**command_variables(here), "COORD_METRICS": "9464"})
    with here:
        assert "ignoring COORD_METRICS, set after" in caplog.text
        monkeypatch.setenv("COORD_ENDPOINTS", URL)
        until(lambda: "ignoring COORD_ENDPOINTS, set after" in caplog.text)
    here.start().stop()
    assert "hunter2" not in caplog.text


def test_open_refuses_the_variables_that_it_ignores(monkeypatch, in_production):
    monkeypatch.setenv("COORD_ENDPOINTS", URL)
    expected = "coord.open does not read COORD_ENDPOINTS"
    assert_refused(lambda: coord.open(data_dir="d"), expected)
    assert_refused(coord.open(data_dir="d", lazy=True).start, expected)
    here = coord.aio.open(data_dir="d")
    assert_refused(lambda: asyncio.run(here.start()), expected)


@pytest.mark.parametrize("command", [["node"], ["once", "run", "job", "key", "--create", "true"]], ids=["node", "once"])
@pytest.mark.parametrize(
    ("variables", "expected"),
    [({"COORD_PEERS": ""}, "COORD_PEERS is empty"), ({"COORD_DATA_DIR": "$STATE"}, "Cannot create the group")],
)
def test_a_command_that_would_run_a_member_refuses_too(harness, command, variables, expected):
    host = harness.host("a", COORD_DATA_DIR="d", PYTEST_CURRENT_TEST="")
    program = host.start("-m", "coord", *command, **variables)
    program.wait(2)
    assert expected in program.errors


def test_the_command_warns_too(monkeypatch, capsys):
    monkeypatch.setenv("COORD_EXPECT", "1 # one")
    assert main(["node", "--data-dir", "d"]) != 0
    assert "COORD_EXPECT seems to end with a # comment" in capsys.readouterr().err


def test_a_variable_in_djangos_settings(monkeypatch, in_production, caplog):
    module = pytest.importorskip("coord.contrib.django._settings")
    settings = SimpleNamespace(COORD={"data_dir": "d"}, COORD_DATA_DIR="d", COORD_ENDPOINTS=URL, COORD_SYSTEM="WGS84")
    monkeypatch.setattr(module, "settings", settings)
    here = module.from_settings()
    assert [message.split()[0] for message in caplog.messages] == ["settings.COORD_ENDPOINTS"]
    assert_refused(here.start, "settings.COORD_ENDPOINTS has no effect")
