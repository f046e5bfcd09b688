"""Evicted lock names do not accumulate in `PROMETHEUS_MULTIPROC_DIR`."""

from unittest import mock

import pytest
from prometheus_client.multiprocess import MultiProcessCollector

from coord._client.counters import Counters
from coord._consensus.storage.directory import IDENTITY
from coord._platform.forks import ForkGuard
from coord.metrics import by_name, multiprocess, names
from coord.metrics.families import Sample
from coord.metrics.files import MetricsDirectory
from coord.metrics.local import LocalSource
from coord.metrics.shared import SharedSource


@pytest.mark.parametrize("is_shared", [False, True])
def test_eviction_stops_at_100_lock_names_until_the_directory_is_emptied(tmp_path, monkeypatch, is_shared):
    def names_after_a_day():
        clock.return_value += names.EVICTION_SECONDS
        for number in range(55):
            reader.counters.lock_granted(f"order/{clock()}/{number}", 0.0)
        catch_up()
        writer._write()
        families = MultiProcessCollector(None).collect()
        return len({sample.labels.get("name") for one in families for sample in one.samples} - {None, names.OTHER})

    clock = mock.Mock(return_value=0.0)
    monkeypatch.setattr(by_name, "clock", clock)
    monkeypatch.setattr(multiprocess, "clock", clock)
    monkeypatch.setattr(multiprocess.MultiprocessWriter, "start", lambda self: None)
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    reader = mock.Mock(counters=Counters(), patterns=())
    reader.read.return_value = by_name.MetricsReading(Sample({}, {}), (), (), ())
    if is_shared:
        (tmp_path / IDENTITY).touch()
        source = SharedSource("coord", "a", str(tmp_path))
        catch_up = by_name.PerNameTotals(reader, MetricsDirectory(str(tmp_path))).update
    else:
        source = LocalSource("coord", "a", reader)
        catch_up = source.catch_up
    writer = multiprocess.MultiprocessWriter(source, ForkGuard())
    for _ in range(2):
        assert [names_after_a_day() for _ in range(3)] == [50, 100, 100]
        for path in tmp_path.glob("*.db"):
            path.unlink()

    # The node's next process may not use the directory, so it must be able to evict names.
    assert [names_after_a_day() for _ in range(3)] == [50, 100, 100]
    writer._finish()
    clock.return_value += names.EVICTION_SECONDS
    reader.counters.lock_granted("after the stop", 0.0)
    catch_up()
    assert any("after the stop" in key for key in source.read())
