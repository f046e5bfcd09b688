"""A relative data directory does not become a second group when the application starts in another directory."""

import asyncio
import runpy
import sys
from types import SimpleNamespace

import pytest

import coord
import coord.aio
from coord._process import frameworks, service

ENTRY_POINTS = {
    "from_env": coord.from_env,
    "open": coord.open,
    "Node": coord.Node,
    "aio.from_env": coord.aio.from_env,
    "aio.open": coord.aio.open,
    "aio.Node": coord.aio.Node,
}


@pytest.fixture
def project(directory, monkeypatch):
    """A project that has a group in `shared`. The working directory is elsewhere."""
    project = directory / "project"
    (project / "scripts").mkdir(parents=True)
    for script in ("main.py", "scripts/main.py"):
        (project / script).write_text("here = create(data_dir=path, registry=None)")
    coord.open(data_dir=project / "shared", registry=None).stop()
    (directory / "home").mkdir()
    monkeypatch.chdir(directory / "home")
    return project


@pytest.fixture
def in_production(monkeypatch):
    monkeypatch.setattr(frameworks, "is_under_test", lambda: False)
    monkeypatch.setattr(service, "evidence", lambda: "")  # pytest may be a container's main command


def run(script, create=coord.from_env, path="shared"):
    here = runpy.run_path(str(script), {"create": create, "path": path})["here"]
    if isinstance(here, coord.aio.Coordinator):
        asyncio.run(here.start())
    else:
        here.start().stop()


@pytest.mark.parametrize("name", ENTRY_POINTS)
@pytest.mark.parametrize("script", ["main.py", "scripts/main.py"])
def test_data_beside_or_above_the_module_prevents_a_new_group(project, directory, in_production, name, script):
    with pytest.raises(coord.ConfigurationError, match=r"project/shared' already has one.*absolute path"):
        run(project / script, ENTRY_POINTS[name])
    assert not list((directory / "home").iterdir())


def test_a_linked_script_belongs_to_its_project(project, directory, in_production):
    (directory / "link.py").symlink_to(project / "main.py")
    with pytest.raises(coord.ConfigurationError, match="already has one"):
        run(directory / "link.py")


def test_django_searches_from_its_settings(project, in_production, monkeypatch):
    module = pytest.importorskip("coord.contrib.django._settings")
    monkeypatch.setitem(sys.modules, "shop_settings", SimpleNamespace(__file__=str(project / "main.py")))
    settings = SimpleNamespace(COORD={"data_dir": "shared"}, SETTINGS_MODULE="shop_settings")
    monkeypatch.setattr(module, "settings", settings)
    with pytest.raises(coord.ConfigurationError, match="already has one"):
        module.from_settings().start()


def test_existing_data_an_absolute_path_and_another_name_open(project, directory, in_production, monkeypatch):
    run(project / "main.py", path=directory / "home/shared")
    run(project / "main.py")
    run(project / "main.py", path="other")
    monkeypatch.chdir(project)
    run(project / "scripts/main.py")


def test_a_test_is_exempt(project):
    run(project / "main.py")
