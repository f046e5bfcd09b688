"""Which deployment `from_env` chooses, and its errors. Nothing is started."""

import inspect
import os
import re
import threading
import traceback
from pathlib import Path

import pytest

import coord
import coord.aio
from coord._consensus.security.keys import generate
from coord._entry_points.environment import command_variables
from coord._settings import variables
from coord.cli.cluster import settings as flags
from support.checkout import ROOT

SECRET, OTHER = "17" * 32, "29" * 32
MEMBER, DNS, ETCD = "tcp://127.0.0.1:7400", "dns+tcp://app.invalid:7400", "etcd://app:hunter2@127.0.0.1:2379"
POSTGRES = "postgres://app:hunter2@127.0.0.1:5432/one"
PEERS = f"a={MEMBER},b=tcp://127.0.0.1:7401,c=tcp://127.0.0.1:7402"
ELASTIC = {"data_dir": "d", "seeds": DNS, "voters": 3, "expect": 2, "keys": coord.Keys(SECRET)}
FIXED = {"data_dir": "d", "name": "a", "bind": MEMBER, "peers": PEERS, "expect": 2}


@pytest.fixture
def from_env(monkeypatch, tmp_path):
    """Return a function that sets only the variables in its upper-case arguments, and calls `from_env`."""
    monkeypatch.chdir(tmp_path)

    def call(**arguments):
        for name in [name for name in os.environ if name.startswith("COORD_")]:
            monkeypatch.delenv(name)
        for name in filter(str.isupper, list(arguments)):
            monkeypatch.setenv(f"COORD_{name}", str(arguments.pop(name)))
        return coord.from_env(**arguments)

    return call


def chosen(here):
    found = {
        name.removeprefix("COORD_"): value.removeprefix(f"{Path.cwd()}/")
        for name, value in command_variables(here).items()
    }
    return dict(found.items() - {("GROUP", "coord"), ("ON_MAJORITY_LOST", "wait")})


CHOICES = [
    ({"data_dir": "d"}, {"DATA_DIR": "d"}),
    (
        {"data_dir": "d", "DATA_DIR": ' "e" ', "GROUP": "'g'", "ENDPOINTS": "", "SEEDS": '""'},
        {"DATA_DIR": "e", "GROUP": "g"},
    ),
    (
        {"data_dir": "d", "SEEDS": DNS, "VOTERS": 5, "SECRET": SECRET},
        {"DATA_DIR": "d", "SEEDS": DNS, "VOTERS": "5", "SECRET": SECRET},
    ),
    ({**ELASTIC, "ENDPOINTS": DNS}, {"ENDPOINTS": DNS, "SECRET": SECRET}),
    ({**ELASTIC, "ENDPOINTS": DNS, "SECRET": OTHER}, {"ENDPOINTS": DNS, "SECRET": OTHER}),
    ({"DATA_DIR": "d", "ENDPOINTS": MEMBER, "INSECURE": 1, "JOIN": 0, "CONTROL": "ipc:///c"}, {"ENDPOINTS": MEMBER}),
    ({"data_dir": "d", "endpoints": [MEMBER, "ipc://@a"]}, {"ENDPOINTS": f"{MEMBER},ipc://@a"}),
    ({"endpoints": MEMBER, "DATA_DIR": "d"}, {"DATA_DIR": "d"}),
    (
        {**ELASTIC, "on_majority_lost": "recover", "PEERS": PEERS, "NAME": "a", "BIND": MEMBER},
        {"DATA_DIR": "d", "PEERS": PEERS, "NAME": "a", "BIND": MEMBER, "SECRET": SECRET},
    ),
    (
        {**FIXED, "SEEDS": DNS, "VOTERS": 3},
        {"DATA_DIR": "d", "SEEDS": DNS, "VOTERS": "3", "NAME": "a", "BIND": MEMBER},
    ),
    (
        {"data_dir": "d", "options": coord.Options(priority=2, session_ttl=20), "OPTIONS": "priority=3"},
        {"DATA_DIR": "d", "OPTIONS": "session_ttl=20.0 priority=3"},
    ),
]


@pytest.mark.parametrize(("given", "expected"), CHOICES)
def test_variables_override_the_defaults(from_env, given, expected):
    here = from_env(**given)
    assert chosen(here) == expected
    assert repr(here).startswith("coord.Client" if "ENDPOINTS" in expected else "coord.open")
    assert chosen(from_env(**expected)) == expected


@pytest.mark.parametrize("url", [ETCD, POSTGRES])
def test_an_external_store_replaces_the_members_and_their_keys(from_env, url):
    assert chosen(from_env(**ELASTIC, ENDPOINTS=url)) == {"ENDPOINTS": url}
    assert chosen(from_env(ENDPOINTS=f"{url}\n", SEEDS=DNS, VOTERS=3, SECRET=SECRET)) == {"ENDPOINTS": url}
    assert chosen(from_env(endpoints=[url])) == {"ENDPOINTS": url}
    with pytest.raises(coord.ConfigurationError, match="COORD_ENDPOINTS") as caught:
        from_env(ENDPOINTS=f"{url}/path")
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    ("given", "named"),
    [
        ({"data_dir": None}, "DATA_DIR ENDPOINTS"),
        ({"ENDPOINTS": MEMBER, "SEEDS": DNS, "VOTERS": 3}, "ENDPOINTS SEEDS VOTERS"),
        ({"ENDPOINTS": MEMBER, "PEERS": PEERS}, "ENDPOINTS PEERS"),
        ({"endpoints": MEMBER, "VOTERS": 3}, "VOTERS"),
        ({"ENDPOINTS": "localhost"}, "ENDPOINTS"),
        ({"ENDPOINTS": ","}, "ENDPOINTS"),
        ({"ENDPOINTS": "dns+tcp://app.invalid"}, "ENDPOINTS"),
        ({"ENDPOINTS": "https://app:hunter2,hunter2@127.0.0.1:2379"}, "ENDPOINTS"),
        ({"ENDPOINTS": f"{MEMBER},{ETCD}"}, "ENDPOINTS"),
        ({"ENDPOINTS": f"{MEMBER},{POSTGRES}"}, "ENDPOINTS"),
        ({"ENDPOINTS": f"{POSTGRES},{MEMBER}"}, "ENDPOINTS"),
        ({"ENDPOINTS": f"{POSTGRES}?sslmod=require"}, "ENDPOINTS"),
        ({"ENDPOINTS": "host=db password=hunter2,hunter2"}, "ENDPOINTS"),
        ({"SEEDS": "postgres://db/one?password=hunter2", "NAME": "a", "BIND": MEMBER}, "SEEDS"),
        ({"PEERS": POSTGRES}, "PEERS"),
        ({"ENDPOINTS": MEMBER, "NAME": "a b"}, "NAME"),
        ({"ENDPOINTS": MEMBER, "METRICS": "many"}, "METRICS"),
        ({"SEEDS": ETCD, "NAME": "a", "BIND": MEMBER}, "SEEDS"),
        ({"PEERS": ETCD}, "PEERS"),
        ({"PEERS": PEERS}, "PEERS"),
        ({"PEERS": PEERS, "NAME": "d"}, "PEERS NAME"),
        ({"PEERS": PEERS, "NAME": "a", "BIND": MEMBER, "SEEDS": MEMBER}, "PEERS SEEDS"),
        ({"PEERS": PEERS, "NAME": "a", "BIND": MEMBER, "EXPECT": 1}, "EXPECT"),
        ({"SEEDS": DNS}, "SEEDS VOTERS"),
        ({"SEEDS": DNS, "VOTERS": 3}, "SEEDS SECRET INSECURE"),
        ({"SEEDS": DNS, "VOTERS": 4}, "VOTERS"),
        ({"SEEDS": DNS, "VOTERS": 3, "LEAVE_ON_STOP": 1}, "VOTERS LEAVE_ON_STOP"),
        ({"VOTERS": "three"}, "VOTERS"),
        ({"ON_MAJORITY_LOST": "panic"}, "ON_MAJORITY_LOST"),
        ({"BIND": "7400"}, "BIND"),
        ({"BIND": "tcp://0.0.0.0:7400"}, "BIND"),
        ({"ADVERTISE": "7400"}, "ADVERTISE"),
        ({"NAME": "a b"}, "NAME"),
        ({"GROUP": "g" * 300}, "GROUP"),
        ({"METRICS": 70000}, "METRICS"),
        ({"INSECURE": 2}, "INSECURE"),
        ({"SERVE": 2}, "SERVE"),
        ({"SINGLE_MACHINE": 2}, "SINGLE_MACHINE"),
        ({"OPTIONS": "heartbeet=1"}, "OPTIONS"),
        ({"OPTIONS": "heartbeat=99"}, "OPTIONS"),
        ({"SECRET": SECRET[1:]}, "SECRET"),
        ({"KEY": SECRET}, "KEY SECRET"),
        ({"KEY": "/nowhere"}, "KEY"),
        ({"ALLOWED": "/nowhere"}, "ALLOWED KEY SECRET"),
        ({"ALLOWED": "/nowhere", "SECRET": SECRET}, "ALLOWED"),
        ({"CONFIG": "/nowhere"}, "CONFIG"),
        ({"CONTROL": "ipc:///c"}, "CONTROL"),
    ],
)
def test_an_error_names_the_variables_and_no_secret(from_env, given, named):
    with pytest.raises(coord.ConfigurationError) as caught:
        from_env(**{"data_dir": "d", **given})
    assert {f"COORD_{name}" for name in named.split()} <= set(re.findall(r"COORD_\w+", str(caught.value)))
    assert not re.search("hunter2|171717", "".join(traceback.format_exception(caught.value)))


def test_an_error_in_a_default_blames_no_variable(from_env):
    with pytest.raises(coord.ConfigurationError, match="bind") as caught:
        from_env(bind="7400", DATA_DIR="d", GROUP="g")
    assert "COORD_" not in str(caught.value)


def test_keys_from_variables(from_env, tmp_path):
    key, allowed = tmp_path / "key", tmp_path / "allowed"
    public = generate(str(key))
    secret = key.read_text().split()[-1]
    from_env(DATA_DIR="d", KEY=key, SECRET=secret)
    with pytest.raises(coord.ConfigurationError, match=r"COORD_SECRET differs .* COORD_KEY"):
        from_env(DATA_DIR="d", KEY=key, SECRET=SECRET)
    allowed.write_text(f"member node {public}\n")
    allowed.chmod(0o644)
    from_env(DATA_DIR="d", SECRET=secret, ALLOWED=allowed)
    with pytest.raises(coord.ConfigurationError, match=r"does not include .* COORD_ALLOWED"):
        from_env(DATA_DIR="d", SECRET=SECRET, ALLOWED=allowed)
    with pytest.raises(coord.ConfigurationError, match="COORD_ALLOWED"):
        command_variables(from_env(endpoints=MEMBER, keys=coord.Keys(SECRET, members={"node": public})))


def test_the_file_overrides_the_defaults_and_the_variables_override_the_file(from_env, tmp_path):
    (file := tmp_path / "coord.toml").write_text(f'data_dir = "file"\ngroup = "file"\nbind = "{MEMBER}"')
    found = chosen(from_env(data_dir="d", CONFIG=file, GROUP="variable"))
    assert found == {"DATA_DIR": "file", "GROUP": "variable", "BIND": MEMBER}
    assert chosen(from_env(CONFIG=file, ENDPOINTS=MEMBER)) == {"ENDPOINTS": MEMBER, "GROUP": "file"}


def test_the_call_starts_and_creates_nothing(from_env, tmp_path):
    before = set(threading.enumerate())
    here = from_env(data_dir=Path("shared"), METRICS=9464)
    assert command_variables(here)["COORD_DATA_DIR"] == str(tmp_path / "shared")
    assert set(threading.enumerate()) <= before
    assert not list(tmp_path.iterdir())


def test_the_command_gets_the_directory_of_an_open_handle(tmp_path):
    assert command_variables(coord.aio.open(data_dir=tmp_path)) == {"COORD_DATA_DIR": str(tmp_path.resolve())}
    assert command_variables(coord.Client(MEMBER)) == {}


def test_only_a_misspelling_is_reported(from_env, caplog):
    injected = """PORT PORT_7400_TCP PORT_7400_TCP_ADDR SERVICE_HOST SERVICE_PORT PEERS_PORT SEEDS_PORT METRICS_PORT
        LOCK_NAME LOCK_TOKEN SEQUENCER JOB_NAME JOB_KEY ELECTION TOKEN"""
    from_env(data_dir="d", **dict.fromkeys(injected.split(), "tcp://10.0.0.1:7400"))
    assert caplog.messages == []
    from_env(data_dir="d", ENDPOINT=ETCD, DATADIR="e")
    assert caplog.messages == [
        "The environment variable COORD_DATADIR has no effect. Did you mean COORD_DATA_DIR?",
        "The environment variable COORD_ENDPOINT has no effect. Did you mean COORD_ENDPOINTS?",
    ]


@pytest.mark.parametrize(("text", "value"), [("", "default"), ("'1'", True), ("Off", False), ("AUTO", None)])
def test_the_values_of_coord_serve(monkeypatch, text, value):
    monkeypatch.setenv("COORD_SERVE", text)
    assert variables.serve_setting("default") == value


def test_the_async_factory_passes_every_argument(monkeypatch):
    parameters = inspect.signature(coord.from_env).parameters
    assert inspect.signature(coord.aio.from_env).parameters == parameters
    here, calls = coord.Client(MEMBER), []
    monkeypatch.setattr(
        coord._entry_points.environment, "from_env", lambda **arguments: calls.append(arguments) or here
    )
    arguments = {name: name for name in parameters} | {"healthcheck": None}  # a function would be wrapped
    assert coord.aio.from_env(**arguments).sync is here
    assert calls == [arguments]


def test_each_variable_is_documented_and_each_setting_has_a_flag():
    page = (ROOT / "docs/reference/settings.md").read_text().partition("## Variables")[2].partition("\n## ")[0]
    assert sorted(re.findall(r"(?m)^\| `(COORD_\w+)`", page)) == sorted(map(variables.name_of, variables.NAMES))
    for kind in ("TEXTS", "SWITCHES", "COUNTS"):
        assert set(getattr(flags, kind)) == set(getattr(variables, kind))


@pytest.mark.parametrize("deployment", [{"data_dir": "d"}, {"ENDPOINTS": MEMBER}, {"ENDPOINTS": ETCD}])
def test_every_deployment_validates_the_mode_and_the_health_check(from_env, deployment):
    with pytest.raises(coord.ConfigurationError, match="mode='fork': expected"):
        from_env(mode="fork", **deployment)
    with pytest.raises(TypeError, match=r"healthcheck.*(function|callable)"):
        from_env(healthcheck="app.check", **deployment)


def test_an_invalid_mode_variable_causes_a_warning(from_env, caplog):
    from_env(data_dir="d", mode="thread", MODE="production")
    assert "COORD_MODE is invalid. The mode remains 'thread'." in caplog.text
