"""The warning about a member in a container without a volume."""

import pytest

import coord
from support.name_server import without_dns

WARNING = "every job runs once per replica"


@pytest.fixture(autouse=True)
def on_heroku(monkeypatch):
    """Heroku has no volumes, so the result does not depend on this machine's mounts."""
    monkeypatch.delenv("COORD_SINGLE_MACHINE")
    for name in ("K_SERVICE", "KUBERNETES_SERVICE_HOST"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("DYNO", "web.1")


@pytest.mark.parametrize(("variable", "warnings"), [("", 1), ("0", 1), ("1", 0)])
def test_a_container_warns_once_unless_it_is_silenced(directory, monkeypatch, caplog, variable, warnings):
    monkeypatch.setenv("COORD_SINGLE_MACHINE", variable)
    with coord.open(data_dir=directory, registry=None), coord.open(data_dir=directory, registry=None):
        assert caplog.text.count(WARNING) == warnings


def test_a_group_with_seeds_does_not_warn(directory, caplog):
    address = f"ipc://{directory}/member"
    with coord.open("a", data_dir=directory / "data", bind=address, seeds=[address], voters=3, registry=None) as here:
        here.config.put("key", 1, timeout=60)
        here.stop()
        here.start()
        assert "persistent volume" not in caplog.text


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
