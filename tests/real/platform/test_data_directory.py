"""Backups and metrics work in a path with spaces and non-ASCII letters."""

import os

import pytest
from prometheus_client import CollectorRegistry
from prometheus_client.multiprocess import MultiProcessCollector

import coord
from coord.cli.main import main
from coord.metrics.multiprocess_files import NodeFiles, encode_key
from coord.metrics.shared import SharedSource
from support.ports import free_port
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.ported


@pytest.fixture
def home(tmp_path):
    path = tmp_path / "Zoë 数据 [1]"
    path.mkdir()
    return path


def test_a_backup_is_saved_replaced_and_restored(home):
    data = str(home / "data")
    backup = str(home / "backup")
    with coord.open(data_dir=data, name="a", registry=None) as here:
        for value in (b"old", b"\r\n\x1a\n"):
            here.config.put("key", value, timeout=MAX_WAIT)
            assert main(["snapshot", "save", backup, "-d", data, "--timeout", f"{MAX_WAIT}s"]) == 0
    assert main(["wal", "verify", data]) == 0
    address = f"tcp://127.0.0.1:{free_port()}"
    for restored in (home / "first", home / "second"):  # the second replaces the record of restores
        restored.mkdir()
        (restored / ".DS_Store").touch()
        assert (
            main(["snapshot", "restore", backup, "-d", f"{restored}{os.sep}", "--name", "a", "--peers", f"a={address}"])
            == 0
        )
    with coord.open(data_dir=restored, name="a", bind=address, peers={"a": address}, registry=None) as here:
        assert here.config.get("key", timeout=MAX_WAIT) == value


@pytest.mark.skipif(os.name != "nt", reason="platform: a rule of Windows")
def test_two_spellings_of_a_path_share_the_member(home):
    with coord.open(data_dir=home / "Data", registry=None) as first:
        first.config.put("key", 1, timeout=MAX_WAIT)
        with coord.open(data_dir=(home / "Data").as_posix().swapcase(), registry=None) as second:
            assert second.config.get("key", timeout=MAX_WAIT) == 1


def test_the_member_publishes_metrics_in_its_directory(home, monkeypatch):
    with coord.open(data_dir=home, registry=CollectorRegistry()), monkeypatch.context() as patch:
        patch.setattr("coord.metrics.shared._publishers.all", list)  # as in another process, read only the files
        source = SharedSource("coord", "a", str(home))
        until(lambda: source.read().get(("coord_up",)) == 1)


def test_multiprocess_gauges_are_replaced_and_removed(home, monkeypatch):
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(home))
    node = NodeFiles("group", "a")
    for count in (1, 1, 2000, 0):  # 2,000 series make the file grow while it is mapped
        node.set_gauges({encode_key("g", "g", ("n",), (str(n),), ""): 1.0 for n in range(count)})
        families = MultiProcessCollector.merge([str(path) for path in home.iterdir()])
        assert sum(len(family.samples) for family in families) == count
