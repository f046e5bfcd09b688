"""Settings that would accidentally give a machine its own group are reported, by name and without their values."""

from __future__ import annotations

import os
from types import SimpleNamespace

import pytest

import coord
import coord.aio
from coord._platform import logs
from coord.cli.main import main
from coord.environment import command_variables
from support.waiting import MAX_WAIT, until

URL = "postgres://app:hunter2@127.0.0.1:1/one"


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch, directory):
    monkeypatch.chdir(directory)
    for name in [name for name in os.environ if name.startswith("COORD_")]:
        monkeypatch.delenv(name)


@pytest.mark.parametrize(
    ("variables", "arguments", "expected"),
    [
        ({"COORD_ENDPOINTS": ""}, {}, "COORD_ENDPOINTS is empty"),
        ({"COORD_SEEDS": '""'}, {}, "COORD_SEEDS is empty"),
        ({"COORD_PEERS": " "}, {}, "COORD_PEERS is empty"),
        ({}, {"endpoints": []}, "endpoints= is empty"),
        ({"COORD_DATA_DIR": "e"}, {"endpoints": URL}, "because COORD_DATA_DIR"),
        ({"COORD_CONNECTION": URL}, {}, "COORD_CONNECTION has no effect"),
        ({"COORD_HOSTS": "a,b"}, {}, "COORD_HOSTS has no effect"),
        ({"DJANGO_COORD_ENDPOINTS": URL}, {}, "DJANGO_COORD_ENDPOINTS has no effect"),
        ({"COORD_DATA_DIR": "e  # writable"}, {}, "COORD_DATA_DIR seems to end with a # comment"),
        ({"COORD_ENDPOINTS": f"{URL}_$STAGE"}, {}, "COORD_ENDPOINTS seems to contain an unexpanded"),
        ({}, {"group": "${APP}"}, "group= seems to contain an unexpanded"),
        ({"COORD_ENDPOINTS": "", "COORD_SINGLE_MACHINE": "1"}, {}, None),
        ({"COORD_SEEDS": "", "COORD_DATABASE_URL": URL}, {"endpoints": URL}, None),
        ({"COORD_ENDPOINTS": URL.replace("2@", "2$AB#c@"), "COORD_DATA_DIR": "e"}, {"endpoints": URL}, None),
        ({"COORD_SYSTEM": "WGS84", "COORD_DB_SERVICE_HOST": "db", "DATABASE_URL": URL, "COORD_NAME": ""}, {}, None),
    ],
)
def test_from_env_warns_only_about_mistakes(monkeypatch, caplog, variables, arguments, expected):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    coord.from_env(data_dir="d", **arguments)
    assert len(caplog.messages) == (1 if expected else 0)
    assert all(expected in message and "hunter2" not in message for message in caplog.messages)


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


def test_variables_that_are_set_too_late(monkeypatch, caplog):
    here = coord.from_env(data_dir="d", registry=None)
    for name, value in {**command_variables(here), "COORD_ENDPOINTS": URL}.items():
        monkeypatch.setenv(name, value)
    with here:
        logs.flush(MAX_WAIT)
        assert "ignoring COORD_ENDPOINTS, set after" in caplog.text
        monkeypatch.setenv("COORD_SEEDS", "tcp://127.0.0.1:1")
        until(lambda: "ignoring COORD_SEEDS, set after" in caplog.text)
    assert "hunter2" not in caplog.text


@pytest.mark.parametrize("create", [coord.open, coord.aio.open])
def test_open_reports_the_variables_that_it_ignores(monkeypatch, caplog, create):
    monkeypatch.setenv("COORD_ENDPOINTS", URL)
    create(data_dir="d", lazy=True)
    assert "coord.open does not read COORD_ENDPOINTS" in caplog.text


def test_the_command_warns_too(monkeypatch, capsys):
    monkeypatch.setenv("COORD_PEERS", "")
    monkeypatch.setenv("COORD_EXPECT", "1 # one")
    assert main(["node", "--data-dir", "d"]) != 0
    output = capsys.readouterr().err
    assert "COORD_PEERS is empty" in output
    assert "COORD_EXPECT seems to end with a # comment" in output


def test_a_variable_in_djangos_settings(monkeypatch, caplog):
    module = pytest.importorskip("coord.contrib.django._settings")
    settings = SimpleNamespace(COORD={"data_dir": "d"}, COORD_DATA_DIR="d", COORD_ENDPOINTS=URL, COORD_SYSTEM="WGS84")
    monkeypatch.setattr(module, "settings", settings)
    module.from_settings()
    assert [message.split()[0] for message in caplog.messages] == ["settings.COORD_ENDPOINTS"]
