"""An idle member does not write to its data directory until it is scraped, so it does not wake an auto-reloader."""

import shutil

import pytest
from prometheus_client import CollectorRegistry

import coord
from coord.metrics import shared
from coord.metrics.files import MetricsDirectory
from real.metrics.host import new_host
from support.exposition import await_values
from support.waiting import until


def test_an_idle_member_writes_only_once_it_is_scraped(tmp_path, monkeypatch):
    monkeypatch.setattr(shared, "_INTERVAL_SECONDS", 0.05)
    rounds, is_scraped = [], MetricsDirectory.is_scraped
    monkeypatch.setattr(MetricsDirectory, "is_scraped", lambda self: rounds.append(1) or is_scraped(self))
    registry = CollectorRegistry()

    def is_quiet():
        def versions():
            return {path: path.stat().st_mtime_ns for path in tmp_path.rglob("*")}

        # Long enough for a session renewal, which changes the member's counters.
        before, enough = versions(), len(rounds) + 40
        until(lambda: len(rounds) >= enough)
        return versions() == before

    with coord.open(data_dir=tmp_path, registry=registry, mode="thread") as here:
        here.on_leader(lambda leadership: (yield))
        until(is_quiet, "a period without writes")
        list(registry.collect())
        assert not is_quiet()


@pytest.mark.slow
def test_a_member_that_was_paused_before_the_first_scrape_is_reported_as_down():
    with new_host() as host:
        (member,), (observer,) = host.start(), host.start()
        member.pause()
        await_values(observer.scrape, {"coord_up": 0})


def test_a_file_without_periodic_writes_expires_after_the_first_scrape(tmp_path, monkeypatch):
    (tmp_path / "identity").touch()
    file = MetricsDirectory(str(tmp_path)).claim()
    try:
        content = {"counters": {}, "gauges": {("coord_up",): 1}, "member": True, "pid": 1}
        file.write({**content, "at": shared._UNTIL_CHANGED})
        source = shared.SharedSource("g", "a", str(tmp_path))
        monkeypatch.setattr(shared, "_STALE_SECONDS", 3600.0)
        assert source.read()["coord_up",] == 1
        monkeypatch.setattr(shared, "_STALE_SECONDS", 0.01)
        until(lambda: source.read()["coord_up",] == 0)
    finally:
        file.close()


def test_the_counts_that_an_earlier_release_left_without_a_pid_are_exported(tmp_path):
    (tmp_path / "identity").touch()
    file = MetricsDirectory(str(tmp_path)).claim()
    file.write({"counters": {("coord_locks_lost_total",): 3}, "gauges": {}, "member": False, "at": 0.0})
    file.close()
    assert shared.SharedSource("g", "a", str(tmp_path)).read()["coord_locks_lost_total",] == 3


def test_the_scrape_mark_moves_to_a_replaced_directory_and_is_released_with_its_source(tmp_path):
    path = tmp_path / "data"
    source, directory = shared.SharedSource("g", "a", str(path)), MetricsDirectory(str(path))
    for _ in range(2):
        shutil.rmtree(path, ignore_errors=True)
        path.mkdir()
        assert not directory.is_scraped()
        source.read()
        assert directory.is_scraped()
    del source
    assert not directory.is_scraped()
