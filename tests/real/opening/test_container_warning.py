"""The warning about a single-member group in a container."""

import pytest

import coord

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
        assert WARNING not in caplog.text
