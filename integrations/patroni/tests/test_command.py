"""`patroni-coord`, and through it the settings."""

import re
from pathlib import Path

import pytest
import yaml

from coord._consensus.security.keys import generate
from patroni_coord import settings
from patroni_coord.cli import main

GUIDE = (Path(__file__).parents[1] / "README.md").read_text()
MEMBER = {"seeds": ["127.0.0.1:7400"], "bind": "127.0.0.1:7400", "data_dir": "member"}


@pytest.fixture
def validate(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def run(config, flags=("--only-coord",)):
        Path("patroni.yml").write_text(yaml.safe_dump(config))
        return main(["validate", "patroni.yml", *flags]), "".join(capsys.readouterr())

    return run


def test_the_guide_has_a_valid_file_and_all_settings(validate):
    config = yaml.safe_load(re.search(r"```yaml\n(.*?)```", GUIDE, re.S)[1])
    generate("key")
    config["coord"]["key"] = "key"
    assert validate(config) == (0, "ok: db1 is a member of group patroni\n")
    assert re.findall(r"^\| `(\w+)` \|", GUIDE, re.M) == list(settings._READERS)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"seed": 1}, "Did you mean seeds?"),
        ({"seeds": None}, "seeds is missing"),
        ({"seeds": []}, "a list of addresses"),
        ({"seeds": "127.0.0.1:1,127.0.0.1:1"}, "without duplicate addresses"),
        ({"seeds": ["127.0.0.1:99999"]}, "99999"),
        ({"bind": 7400}, "a host and a port"),
        ({"bind": "192.0.2.1:7400"}, "no keys"),
        ({"data_dir": None}, "bind needs coord.data_dir"),
        ({"data_dir": "pg/coord"}, "inside postgresql.data_dir"),
        ({"data_dir": "."}, "postgresql.data_dir is inside"),
        ({"expect": True}, "number of initial members"),
        ({"insecure": "perhaps"}, "true or false"),
        ({"dismiss_after": float("nan")}, "at least 1"),
        ({"mode": "auto"}, "process or thread"),
        ({"options": {"heartbeat": -1}}, "heartbeat"),
        ({"options": {"heart": 1}}, "heart"),
        ({"key": "missing.key"}, "missing.key"),
    ],
)
def test_an_invalid_setting_is_named_in_the_error(validate, change, words):
    status, output = validate({"name": "a", "coord": MEMBER | change, "postgresql": {"data_dir": "pg"}})
    assert status == 1 and words in output and not Path("member").exists()


@pytest.mark.parametrize("config", [{"name": "a"}, {"coord": "yes"}, ["coord"], {"coord": MEMBER, "postgresql": 1}])
def test_a_malformed_configuration_is_rejected(validate, config):
    assert validate(config)[0] == 1


def test_the_other_sections_are_checked_too(validate):
    status, output = validate({"name": "a", "coord": MEMBER, "raft": {}}, flags=())
    assert status == 1 and "raft is configured beside coord" in output and re.search("scope +is not defined", output)


def test_the_environment_overrides_the_file():
    variables = {"SEEDS": "'x:1', y:2", "LEAVE_ON_STOP": "off", "OPTIONS": "{election_timeout: [1, 2]}"}
    found = settings.read({"name": "a", **MEMBER}, {f"PATRONI_COORD_{name}": text for name, text in variables.items()})
    assert (found.seeds, found.leave_on_stop, found.mode) == (["tcp://x:1", "tcp://y:2"], False, "process")
    assert found.options.election_timeout == (1, 2)


def test_an_empty_variable_is_not_set():
    found = settings.read({"name": "a", **MEMBER}, {"PATRONI_COORD_ADVERTISE": "", "PATRONI_COORD_SEEDS": ""})
    assert (found.advertise, found.seeds) == (None, ["tcp://127.0.0.1:7400"])


def test_the_environment_is_enough(monkeypatch, capsys):
    for name, text in {"NAME": "a", "COORD_GROUP": "orders", "COORD_SEEDS": "127.0.0.1:7400"}.items():
        monkeypatch.setenv(f"PATRONI_{name}", text)
    assert main(["validate", "--only-coord"]) == 0
    assert capsys.readouterr().out == "ok: a is a client of group orders\n"
