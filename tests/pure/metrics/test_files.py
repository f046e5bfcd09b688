"""The files through which the processes of a machine share their metrics."""

import os
from contextlib import closing
from types import SimpleNamespace

import pytest

from coord._client.counters import Counters
from coord._consensus.storage.directory import IDENTITY
from coord.metrics import files, names, shared
from coord.metrics.by_name import MetricsReading
from coord.metrics.families import activity_sample
from coord.metrics.files import MetricsDirectory


@pytest.fixture
def directory(tmp_path):
    (tmp_path / IDENTITY).touch()
    return MetricsDirectory(str(tmp_path))


def contents(directory):
    return [(file.read(), file.has_writer()) for file in directory.files()]


def test_the_next_writer_takes_over_a_released_file(directory):
    with closing(directory.claim()) as first, closing(directory.claim()) as second:
        assert first.path != second.path
        first.write({"n": 1})
        first.close()
        assert ({"n": 1}, False) in contents(directory)
        with closing(directory.claim()) as third:
            assert third.read() == {"n": 1}
            third.write({"n": 2})
            assert ({"n": 2}, True) in contents(directory)


@pytest.mark.parametrize("written", [1, 5, 20, 100])
def test_an_interrupted_write_leaves_the_previous_content(directory, monkeypatch, written):
    with closing(directory.claim()) as file:
        for number in range(3):
            file.write({"n": number})
        pwrite = os.pwrite
        monkeypatch.setattr(os, "pwrite", lambda fd, data, offset: pwrite(fd, data[:written], offset))
        for _ in range(2):
            with pytest.raises(OSError, match="No space"):
                file.write({"n": "x" * 200})
        assert contents(directory) == [({"n": 2}, True)]


def test_the_counts_of_an_earlier_boot_are_ignored(directory, monkeypatch):
    with closing(directory.claim()) as file:
        file.write({"n": 1})
    monkeypatch.setattr(files, "boot_id", lambda: b"another")
    assert contents(MetricsDirectory(directory.path)) == [({}, False)]


def test_no_file_is_created_in_a_wiped_directory(tmp_path):
    with pytest.raises(FileNotFoundError):
        MetricsDirectory(str(tmp_path)).claim()
    assert not list(tmp_path.iterdir())


def test_a_full_table_of_the_longest_names_fits(directory):
    used = [(kind, f"{number:0255}") for kind, cap in names.CAPS.items() for number in range(cap + 1)]
    table = directory.update(lambda table: names.admit(table, used, [], 0.0))
    assert len(table) == len(used)
    assert directory.names() == table


def test_each_outage_of_the_disk_is_logged_once(directory, monkeypatch):
    def full(*arguments):
        raise OSError("No space left on device")

    counters, warnings = Counters(), []
    reader = SimpleNamespace(
        counters=counters, patterns=(), read=lambda: MetricsReading(activity_sample(counters), (), (), ())
    )
    monkeypatch.setattr(shared, "_log", SimpleNamespace(warning=lambda *arguments: warnings.append(arguments)))
    monkeypatch.setattr(shared, "_THREAD_SECONDS", 60)
    with closing(shared.Publisher(directory.path, reader, member=False)) as publisher:
        for write in (full, full, os.pwrite, full, full):
            monkeypatch.setattr(os, "pwrite", write)
            counters.hook_failed()
            publisher.flush()
    assert len(warnings) == 2


def test_oversized_content_is_rejected_and_leaves_the_previous_content(directory):
    with closing(directory.claim()) as file:
        for number in range(2):
            file.write({"n": number})
        with pytest.raises(OSError, match="too large"):
            file.write({"n": "x" * files._COPY_BYTES})
        assert contents(directory) == [({"n": 1}, True)]
